.PHONY: help setup build demo test test-all check package docs site year soak sim install-test bench compare failover-report outage-bench

# The scripts use the optimised build unless a recipe says otherwise.
export HOLDFAST_PROFILE := release
quick = HOLDFAST_PROFILE=$(if $(filter-out 0,$(QUICK)),dev,release)

help:
	@echo "make demo        Carry 50 calls through failovers on this machine (root)"
	@echo "make test        Run the checks to pass before a commit (root)"
	@echo "make test ONLY=PATTERN  Build and run only the tests whose names contain it (root)"
	@echo "make build       Build the optimised binaries"
	@echo "make package     Build the Debian package; QUICK=1 packages the quick build, and OUTPUT= names the file"
	@echo "make docs        Regenerate the references for commands and problems"
	@echo "make site        Build the manual as a web site with search; OUTPUT= names the directory"
	@echo "make check       Run the formatters and linters"
	@echo
	@echo "Longer tests (docs/internals/testing.md has their options):"
	@echo "make test-all    Run every test that has not passed yet; MINUTES= or SHARD=2/8 runs a part (root)"
	@echo "make install-test  Install with Cargo from Git, and run a drill (root)"
	@echo "make year        Put an Asterisk site through 60 events of ordinary operation (root)"
	@echo "make soak        Run all long tests with new seeds, or those that STEPS= names (root)"
	@echo "make sim         Simulate 1,000 clusters with faults"
	@echo
	@echo "Measurements:"
	@echo "make bench       Compare speed with GlusterFS, PostgreSQL's replication and the local disk (root)"
	@echo "make compare     Take Holdfast, and DRBD with Pacemaker, through the same faults (root)"
	@echo "make failover-report  Measure failover times and the silence in calls (root)"
	@echo "make outage-bench  Measure the outage of migrate, failovers and leave with Asterisk (root)"
	@echo
	@echo "The other targets run this one when needed:"
	@echo "make setup       Install the required Debian or Ubuntu packages"

setup:
	@scripts/setup.sh

build: setup
	@scripts/build.sh

demo: setup
	@HOLDFAST_PROFILE=$(if $(OPTIMISED),release,dev) scripts/demo.sh

failover-report: setup
	@HOLDFAST_PROFILE=dist scripts/demo.sh failover-report $(if $(RUNS),--runs $(RUNS)) $(if $(ONLY),--only $(ONLY)) $(if $(CALLS),--calls $(CALLS))

year: setup
	@$(quick) scripts/year.sh

soak: setup
	@$(quick) scripts/test.sh soak

sim: setup
	@$(quick) SEEDS=$(or $(SEEDS),1000) FROM=$(FROM) SEED=$(SEED) scripts/sim.sh

install-test: setup
	@scripts/install-test.sh

outage-bench: setup
	@$(quick) scripts/outage-bench.sh

bench: setup
	@AGAINST=$(AGAINST) scripts/bench.sh $(if $(ONLY),--only $(ONLY)) $(if $(ROUNDS),--rounds $(ROUNDS)) \
		$(if $(PLACES),--places $(PLACES)) $(if $(QUICK),--quick) \
		$(if $(SVG),--svg $(SVG),$(if $(ONLY)$(PLACES),,--svg docs/benchmarks.svg))

compare: setup
	@$(if $(filter-out 0,$(QUICK)),HOLDFAST_PROFILE=dev scripts/compare.sh --quick,HOLDFAST_PROFILE=dist scripts/compare.sh) \
		$(if $(SLOWDOWN),--slowdown $(SLOWDOWN))

test: setup
	@scripts/test.sh

test-all:
	@scripts/setup.sh all
	@scripts/test.sh all

package: setup
	@$(quick) scripts/package.sh $(if $(OUTPUT),--output "$$OUTPUT")

docs: setup
	@HOLDFAST_PROFILE=dev scripts/docs.sh

site:
	@scripts/site.sh $(if $(OUTPUT),"$$OUTPUT")

check: setup
	@scripts/check.sh
