.PHONY: help setup build demo evening soak pjdfstest kernel crash power torture many bench test check checks sim mutations fuzz properties catch-up digest package

help:
	@echo "make demo    three nodes on this machine, a crash, a cut and a switch under load, then the reckoning (root)"
	@echo "make evening  a carrier's evening: 1,000 calls recorded at once, PostgreSQL, NATS and a log on one mount, a crash in the middle; how long the calls' writes took, then the reckoning (CALLS=n, MINUTES=n; root)"
	@echo "make soak    the demo's load under random faults for an hour (MINUTES=n, SEED=n), the reckoning, then make evening, make pjdfstest, make kernel, make torture, make crash, make power with 300 cuts, make checks, make catch-up with 10 GiB, make digest, make many, make sim with 10,000 seeds, make mutations, make fuzz and make properties, whatever those before have found (STEPS=\"faults sim\" for some; root)"
	@echo "make sim     the whole product simulated in one thread under a virtual clock: a thousand seeds full of faults, others each time (SEEDS=n, FROM=n; SEED=n for one)"
	@echo "make mutations  deliberate bugs, one after the other: does make sim find each (SEEDS=n)"
	@echo "make pjdfstest  the 8,827 POSIX checks of pjdfstest on a mount with three live nodes (SUITE=folder of a checkout; else it is cloned; root)"
	@echo "make kernel  the tests of the mount under the distribution's own kernel source, Linux 6.8 or 6.12, built to run as a process (SOURCE=folder of another one; root)"
	@echo "make fuzz    every decoder of bytes from a disk or a peer against anything, a minute each (SECONDS_EACH=n; TARGET=name for one)"
	@echo "make properties  the random properties with 5,000 cases each, from a seed that is drawn (CASES=n, SEED=n)"
	@echo "make crash   PostgreSQL killed 200 times, alone and with its node (CYCLES=n, SEED=n; root)"
	@echo "make power   nodes lose power under load, one, two or all three at once, 100 times: is all there that was acknowledged (CUTS=n, SEED=n; MUTATION=name of a deliberate bug; root)"
	@echo "make checks  the replicas compared again and again under the heaviest load for an hour: no false alarm (MINUTES=n; root)"
	@echo "make torture  random operations on bytes and names against a model, under the same faults (MINUTES=n, SEED=n; root)"
	@echo "make many    ten million files: memory, a failover, a check; OPEN=n opens so many at once, WALK=1 compares du and ls -lR with the local disk (FILES=n; root)"
	@echo "make catch-up  how fast a node comes back, how much crosses the network for it, and what recordings notice beside a copy (MIB=n, ROUNDS=n; root)"
	@echo "make digest  what the digest that is compared all the time costs: this build beside one without it, by turns (ROUNDS=n; root)"
	@echo "make bench   the speed of Holdfast, GlusterFS and the local disk under the same loads, by turns (ONLY=load,load; ROUNDS=n; root)"
	@echo "make test    everything that must hold before a commit: build, lints, all tests (root)"
	@echo "make build   the release binaries alone"
	@echo "make package  the same as a Debian package, to be installed on each node"
	@echo "make check   format, lints, licences"
	@echo "make setup   the packages that all this needs, on Debian 12 or Ubuntu 24.04; the others do it by themselves"

setup:
	@scripts/setup.sh

build: setup
	@scripts/build.sh

demo: setup
	@scripts/demo.sh

evening: setup
	@scripts/demo.sh evening --minutes $(or $(MINUTES),4) $(if $(CALLS),--calls $(CALLS))

soak: setup
	@scripts/soak.sh

sim: setup
	@SEEDS=$(or $(SEEDS),1000) FROM=$(FROM) SEED=$(SEED) scripts/sim.sh

mutations: setup
	@SEEDS=$(or $(SEEDS),3000) scripts/mutations.sh

fuzz: setup
	@SECONDS_EACH=$(or $(SECONDS_EACH),60) TARGET=$(TARGET) scripts/fuzz.sh

properties: setup
	@scripts/properties.sh $(or $(CASES),5000) $(SEED)

pjdfstest: setup
	@scripts/pjdfstest.sh $(SUITE)

kernel: setup
	@scripts/kernel.sh $(SOURCE)

crash: setup
	@scripts/crash.sh $(or $(CYCLES),200) $(SEED)

power: setup
	@scripts/power.sh $(or $(CUTS),100) $(SEED)

checks: setup
	@scripts/checks.sh $(or $(MINUTES),60)

torture: setup
	@scripts/torture.sh --minutes $(or $(MINUTES),60) $(if $(SEED),--seed $(SEED))

many: setup
	@scripts/many.sh --files $(or $(FILES),10000000) $(if $(OPEN),--open $(OPEN)) $(if $(WALK),--walk)

catch-up: setup
	@scripts/catch-up.sh --mib $(or $(MIB),1024) --rounds $(or $(ROUNDS),3)

digest: setup
	@scripts/digest.sh --rounds $(or $(ROUNDS),10)

bench: setup
	@scripts/bench.sh $(if $(ONLY),--only $(ONLY)) $(if $(ROUNDS),--rounds $(ROUNDS))

test: setup
	@scripts/test.sh

package: setup
	@scripts/package.sh

check: setup
	@scripts/check.sh
