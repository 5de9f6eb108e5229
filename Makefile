.PHONY: help setup build demo evening failover-report stalls year soak pjdfstest kernel install-test upgrade-test crash power torture many bench compare test test-all check checks sim histories mutations fuzz properties catch-up digest archive-bench backup-bench outage-bench package docs site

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
	@echo "make upgrade-test FROM=COMMIT  Upgrade from that commit under load (root)"
	@echo "make install-test  Install with Cargo from Git, and run a drill (root)"
	@echo "make year        Put an Asterisk site through 60 events of ordinary operation (root)"
	@echo "make soak        Run random faults for an hour, then all tests below (root)"
	@echo "make evening     Crash a node under 1,000 recorded calls (root)"
	@echo "make stalls      Check that saturated cores and stalls cause no failover (root)"
	@echo "make sim         Simulate 1,000 clusters with faults"
	@echo "make histories   Simulate 3,000 sequences of restores and recoveries"
	@echo "make mutations   Check that the simulation finds each mutation"
	@echo "make fuzz        Fuzz every decoder for a minute"
	@echo "make properties  Run the property tests with 5,000 cases each"
	@echo "make pjdfstest   Run the POSIX test suite on the mount (root)"
	@echo "make kernel      Test the mount on the distribution's kernels (root)"
	@echo "make crash       Kill PostgreSQL 200 times (root)"
	@echo "make power       Cut the power of nodes 100 times (root)"
	@echo "make checks      Compare the replicas under load for an hour (root)"
	@echo "make torture     Compare random file operations with a model (root)"
	@echo
	@echo "Measurements:"
	@echo "make bench       Compare speed with GlusterFS, PostgreSQL's replication and the local disk (root)"
	@echo "make compare     Take Holdfast, and DRBD with Pacemaker, through the same faults (root)"
	@echo "make failover-report  Measure failover times and the silence in calls (root)"
	@echo "make catch-up    Measure catch-up and resync (root)"
	@echo "make digest      Measure the cost of the replica digest (root)"
	@echo "make archive-bench  Measure the reindex and the audit of a slow archive (root)"
	@echo "make backup-bench  Measure an unchanged backup of 10,000 and 100,000 files (root)"
	@echo "make outage-bench  Measure the outage of migrate, failovers and leave with Asterisk (root)"
	@echo "make many        Measure memory and failover with ten million files (root)"
	@echo
	@echo "The other targets run this one when needed:"
	@echo "make setup       Install the required Debian or Ubuntu packages"

setup:
	@scripts/setup.sh

build: setup
	@scripts/build.sh

demo: setup
	@HOLDFAST_PROFILE=$(if $(OPTIMISED),release,dev) scripts/demo.sh

evening: setup
	@HOLDFAST_PROFILE=dist scripts/demo.sh evening --minutes $(or $(MINUTES),4) $(if $(CALLS),--calls $(CALLS)) \
		$(if $(WRITE_BEHIND),--write-behind)

failover-report: setup
	@HOLDFAST_PROFILE=dist scripts/demo.sh failover-report $(if $(RUNS),--runs $(RUNS)) $(if $(ONLY),--only $(ONLY)) $(if $(CALLS),--calls $(CALLS))

stalls: setup
	@scripts/demo.sh stalls --minutes $(or $(MINUTES),10)

year: setup
	@$(quick) scripts/year.sh

soak: setup
	@scripts/test.sh soak

sim: setup
	@$(quick) SEEDS=$(or $(SEEDS),1000) FROM=$(FROM) SEED=$(SEED) scripts/sim.sh

histories: setup
	@$(quick) SEEDS=$(or $(SEEDS),3000) FROM=$(or $(FROM),0) SEED=$(SEED) scripts/sim.sh --histories

mutations: setup
	@$(quick) SEEDS=$(or $(SEEDS),3000) scripts/mutations.sh
	@$(quick) scripts/compose-mutations.sh

fuzz: setup
	@SECONDS_EACH=$(or $(SECONDS_EACH),60) TARGET=$(TARGET) scripts/fuzz.sh

properties: setup
	@scripts/properties.sh $(or $(CASES),5000) $(SEED)

pjdfstest: setup
	@$(quick) scripts/pjdfstest.sh $(SUITE)

kernel: setup
	@scripts/kernel.sh $(SOURCE)

install-test: setup
	@scripts/install-test.sh

upgrade-test: setup
	@$(quick) scripts/upgrade-test.sh $(FROM)

crash: setup
	@scripts/crash.sh $(or $(CYCLES),200) $(SEED)

power: setup
	@$(quick) scripts/power.sh $(or $(CUTS),100) $(SEED)

checks: setup
	@scripts/checks.sh $(or $(MINUTES),60)

torture: setup
	@$(quick) scripts/torture.sh --minutes $(or $(MINUTES),60) $(if $(SEED),--seed $(SEED))

many: setup
	@scripts/many.sh --files $(or $(FILES),10000000) $(if $(OPEN),--open $(OPEN)) $(if $(WALK),--walk)

catch-up: setup
	@scripts/catch-up.sh --mib $(or $(MIB),1024) --rounds $(or $(ROUNDS),3)

digest: setup
	@scripts/digest.sh --rounds $(or $(ROUNDS),10)

archive-bench: setup
	@$(quick) scripts/archive-bench.sh --recordings $(or $(RECORDINGS),100000)

backup-bench: setup
	@$(quick) scripts/backup-bench.sh $(or $(FILES),10000)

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
