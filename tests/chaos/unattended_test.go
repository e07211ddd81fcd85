//go:build chaos

package chaos

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/chaos"
	"github.com/flotilla-kv/flotilla/raft"
)

var (
	runUnattended = flag.Bool("unattended", false, "run TestUnattended")
	picturePath   = flag.String("picture", "", "TestUnattended: the SVG file for the time line; by default it is beside the logs")
)

const (
	nodeMemoryBytes = 512 << 20
	// cacheBytes is the size of a node's caches of blocks and of single keys; see docs/reference/sizing.md.
	cacheBytes = nodeMemoryBytes/8 + nodeMemoryBytes/16
	// With unattendedGroups, each node has replicas of at least two groups.
	unattendedGroups = 8
	// unattendedPause is how long each checked client waits between two operations. It leaves most of two cores to the
	// cluster's repairs.
	unattendedPause = 150 * time.Millisecond
	epochLength     = time.Minute
	// tickEvery is how often the script, the supervisor and the memory are looked at.
	tickEvery = 100 * time.Millisecond
)

// unattended is a run in which nobody gives the cluster a command.
type unattended struct {
	*runner
	script    *script
	recording *recording
	// prober is the client that probes the groups.
	prober *client.Client
	// damagedReplicas is the number of damaged replicas in the latest status.
	damagedReplicas atomic.Int64

	// Only the test's goroutine uses the fields below.
	supervisor *supervisor
	crowds     *crowdQueue
	// lastSampleAt is the time of the last sample, and lastCPUWait the result of cpuWaitTotal then.
	lastSampleAt, lastCPUWait time.Duration
}

// TestUnattended leaves a cluster alone with a supervisor, clients and a script of faults. It continues after a problem,
// so that a long run reports all that it can find.
func TestUnattended(t *testing.T) {
	if !*runUnattended {
		t.Skip("SKIPPED: make unattended runs it")
	}
	seed := chosenSeed()
	u := setUpUnattended(t, seed)

	// From here on, the test only starts and kills processes, breaks things, and uses the cluster as clients do.
	ctx, stop := context.WithCancel(t.Context())
	var background sync.WaitGroup
	defer background.Wait()
	defer stop()
	rot := newRot(u, seed)
	for _, work := range []func(context.Context){u.runEpochs, u.probeGroups, u.followStatus, rot.work} {
		background.Go(func() { work(ctx) })
	}
	u.followScript(t)
	stop()
	u.checkReplicas()
	background.Wait()

	// flotilla verify comes before the reads, which would make the cluster notice damage that its checks have missed.
	u.checkClean()
	u.moveEtcdClientsToRunningNodes()
	u.readBackEpochs()
	u.must(checkBulk(t.Context(), u.clients.store))
	u.sample()
	rot.check()
	u.injected[bitFlip] = rot.flippedFiles[".sst"] + rot.flippedFiles[".blob"]
	u.report(t, seed)
}

// setUpUnattended starts the cluster, writes the bulk data, and gives the last commands.
func setUpUnattended(t *testing.T, seed uint64) *unattended {
	t.Setenv("GOGC", "") // The nodes must choose these themselves.
	t.Setenv("GOMEMLIMIT", "")
	u := &unattended{script: newScript(seed, *duration)}
	u.runner = newRunner(t, clusterOptions{
		nodes: len(firstZones), spares: len(u.script.zones) - len(firstZones), zones: u.script.zones,
		groups: unattendedGroups, memoryBytes: nodeMemoryBytes, etcd: true,
	}, fmt.Sprintf("make unattended DURATION=%v SEED=%d NETWORK=%s", *duration, seed, *networkKind))
	u.supervisor = newSupervisor(t, u.runner)
	u.crowds = &crowdQueue{u: u}
	u.prober = u.cluster.Client(u.cluster.RunningNodes()...)
	u.clients.pause = unattendedPause
	u.clients.onSuccess = func(p port) { u.recording.update(func(s *second) { s.operations[p]++ }) }
	for i := range u.cluster.Nodes {
		u.clients.etcd = append(u.clients.etcd, etcdStore{u.cluster.ConnWithTLS(u.cluster.Etcd(i), nil)})
	}
	if err := writeBulk(t.Context(), u.clients.store); err != nil {
		t.Fatal(err)
	}
	u.cluster.Settle()
	u.checkDataExceedsCaches()
	for _, key := range u.probes {
		u.must(probe(u.prober, key)) // This opens its connections, which must not count as an outage.
	}
	u.cluster.SetSetting("verify-every", u.script.verifyEvery.String())
	u.cluster.SetSetting("replace-after", u.script.replaceAfter.String())
	m, err := u.prober.WaitMap(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var groupIDs []uint64
	for _, g := range m.Groups {
		groupIDs = append(groupIDs, uint64(g.ID))
	}
	u.logEvent("left alone", "", fmt.Sprintf("seed %d, verify-every %v, replace-after %v; times now count from 0", seed, u.script.verifyEvery, u.script.replaceAfter))
	u.recording = newRecording(*duration, groupIDs)
	u.began = u.recording.began
	u.lastCPUWait = cpuWaitTotal()
	u.cluster.onExit = u.judgeExit
	return u
}

func (u *unattended) checkDataExceedsCaches() {
	var sizesMiB []int64
	for _, i := range u.cluster.RunningNodes() {
		var bytes int64
		for _, path := range bitrot.Files(u.cluster.Nodes[i].DataDir) {
			if info, err := os.Stat(path); err == nil {
				bytes += info.Size()
			}
		}
		sizesMiB = append(sizesMiB, bytes>>20)
	}
	u.logEvent("loaded", "", fmt.Sprintf("the nodes have %v MiB in tables and blob files", sizesMiB))
	if slices.Min(sizesMiB) <= cacheBytes>>20 {
		u.problem("the data of a node fits in its caches of %d MiB", cacheBytes>>20)
	}
}

// nodeExits is the kind of the mark for a node that has ended by itself.
const nodeExits = "node-exits"

// judgeExit handles a node that has ended by itself. That is a problem, unless it has stopped with an error about
// damage, as docs/runbooks/damage.md allows in rare cases.
func (u *unattended) judgeExit(p *nodeProcess) {
	u.recording.mark(nodeExits, u.recording.now(), 0, p.Name)
	if p.Cmd.ProcessState.ExitCode() == 1 && strings.Contains(p.Tail(1), "damage") {
		u.logEvent(nodeExits, p.Name, p.Tail(1))
		return
	}
	u.must(p.exitError())
}

// step is an action at a time of the run.
type step struct {
	at time.Duration
	do func() error
}

// followScript injects the incidents, and runs the supervisor, until the run is over.
func (u *unattended) followScript(t *testing.T) {
	var steps []step
	for _, in := range u.script.incidents {
		steps = append(steps, step{in.at, func() error { return u.announce(in) }})
		steps = append(steps, u.stepsOf(in)...)
	}
	for u.recording.now() < u.script.duration {
		for ; len(steps) > 0 && steps[0].at <= u.recording.now(); steps = steps[1:] {
			u.must(steps[0].do())
		}
		u.supervisor.tend(t)
		u.sample()
		u.crowds.tend()
		u.wait(tickEvery)
	}
	u.crowds.wait()
}

// announce logs and records the beginning of an incident.
func (u *unattended) announce(in incident) error {
	u.injected[string(in.kind)]++
	u.logEvent(string(in.kind), u.names(in.nodes), cmp.Or(string(in.port), fmt.Sprintf("zone %s, for %v", u.script.zones[in.nodes[0]], in.length)))
	switch in.kind {
	case crowdsCome: // The queue records them, because it knows for how long they have stayed.
	case zoneAway:
		u.recording.mark(string(in.kind), in.at, in.length, u.script.zones[in.nodes[0]])
	default:
		u.recording.mark(string(in.kind), in.at, in.length, u.names(in.nodes))
	}
	return nil
}

// stepsOf returns the steps of an incident in the order of their times.
func (u *unattended) stepsOf(in incident) (steps []step) {
	node, end := in.nodes[0], in.at+in.length
	others := slices.DeleteFunc(u.script.nodesAt(in.at), func(i int) bool { return slices.Contains(in.nodes, i) })
	switch in.kind {
	case nodeFlaps:
		for at := in.at; at <= end; at += flapEvery {
			steps = append(steps, step{at, func() error { return u.cluster.kill(in.nodes) }})
		}
	case diskStalls:
		stall := func(stalled bool) func() error {
			return func() error { return u.cluster.set(node, func(s *chaos.Settings) { s.DiskStalled = stalled }) }
		}
		steps = []step{{in.at, stall(true)}, {end, stall(false)}}
	case nodeSlow:
		steps = u.starvationSteps(in)
	case machineLost:
		steps = []step{{in.at, func() error { return u.supervisor.loseMachine(node, in.spare, others) }}}
	case zoneAway:
		steps = []step{{in.at, func() error { return u.split(in.nodes, others) }}, {end, func() error { return u.rejoin(in.nodes, others) }}}
	case crowdsCome:
		steps = []step{{in.at, func() error {
			u.crowds.due = append(u.crowds.due, in)
			return nil
		}}}
	}
	return steps
}

// runEpochs runs the checked clients until ctx ends. Each epoch begins before the previous one ends, so the clients
// never pause.
func (u *unattended) runEpochs(ctx context.Context) {
	var bulkClients sync.WaitGroup
	defer bulkClients.Wait()
	for ctx.Err() == nil {
		previous, cs := u.epoch, u.clientsInEachZone(len(u.epochs))
		u.startEpochWith(cs)
		epochCtx, cancel := context.WithTimeout(ctx, epochLength)
		for _, d := range cs.doors() {
			bulkClients.Go(func() {
				for epochCtx.Err() == nil {
					succeeded, wrong := useBulk(d)
					u.must(wrong)
					d.pacer.rest(epochCtx, succeeded)
				}
			})
		}
		if previous != nil {
			u.endEpoch(previous)
		}
		<-epochCtx.Done()
		cancel()
	}
	u.checkEpoch()
}

// clientsInEachZone returns the clients for an epoch: the Go client, and Redis and etcd clients at one node in each zone.
// They stay with their nodes during the epoch, whatever happens to these.
func (u *unattended) clientsInEachZone(turn int) *clients {
	byZone := make(map[string][]int)
	for _, i := range u.script.nodesAt(u.recording.now()) {
		byZone[u.script.zones[i]] = append(byZone[u.script.zones[i]], i)
	}
	cs := *u.clients
	cs.redis, cs.etcd = nil, nil
	for _, nodes := range byZone {
		i := nodes[turn%len(nodes)]
		cs.redis, cs.etcd = append(cs.redis, u.clients.redis[i]), append(cs.etcd, u.clients.etcd[i])
	}
	return &cs
}

// moveEtcdClientsToRunningNodes prepares the epochs for their last reads. All nodes that an epoch used may have been
// lost since.
func (u *unattended) moveEtcdClientsToRunningNodes() {
	var stores []etcdStore
	for _, i := range u.cluster.RunningNodes() {
		stores = append(stores, u.clients.etcd[i])
	}
	for _, e := range u.epochs {
		e.etcd.stores = stores
	}
}

// checkReplicas checks that each group has all its replicas now: intact voters on running nodes. The status must have no
// problem but the lost machines, which it lists until an operator removes them.
func (u *unattended) checkReplicas() {
	s := u.cluster.Status()
	running := make(map[uint64]bool)
	for _, n := range s.Nodes {
		running[n.Node.Id] = u.cluster.IsRunning(slices.Index(u.cluster.Servers(), n.Node.Addr))
	}
	for _, g := range s.Groups {
		intact, want := 0, int(s.Replicas)
		if g.Id == uint64(raft.ConfigGroup) {
			want = 5
		}
		for _, r := range g.Replicas {
			if running[r.NodeId] && r.Role != "learner" && !r.Damaged && !r.Suspect {
				intact++
			}
		}
		if intact < want {
			u.problem("in the end, group %d has %d of its %d replicas: %s", g.Id, intact, want, layoutOf(s))
		}
	}
	for _, c := range report.Judge(s, time.Now()).Concerns {
		u.logEvent("status", string(c.Level), c.Text)
		if isLostMachine := c.Kind == concern.NodeDown && !running[c.Node]; c.Level == report.Problem && !isLostMachine {
			u.problem("in the end, the status has a problem: %s", c.Text)
		}
	}
	v := s.Verification
	u.logEvent("findings", "", fmt.Sprintf("%d found, %d repaired; all was verified since %.0f s",
		v.GetFound(), v.GetRepaired(), time.UnixMilli(v.GetVerifiedMs()).Sub(u.began).Seconds()))
}

// checkClean runs flotilla verify once. It must check everything, and find nothing that is left to repair.
func (u *unattended) checkClean() {
	out, err := u.cluster.TryRun(context.Background(), "verify", "--wait", "30s")
	if u.must(err) {
		u.logEvent("verified", "", strings.Join(strings.Fields(out), " "))
	}
}

// report logs the outages and the summary, and draws the picture.
func (u *unattended) report(t *testing.T, seed uint64) {
	for _, o := range u.recording.outages() {
		pressure := 0.0
		for _, s := range u.recording.seconds[o.from:][:o.seconds] {
			pressure += s.cpuPressure / float64(o.seconds)
		}
		t.Logf("at %d s, groups %v did not serve for %d s; tasks waited for a processor %.0f %% of that time", o.from, o.groups, o.seconds, 100*pressure)
	}
	title := fmt.Sprintf("%d nodes with %d MiB and %d MiB of data on %d cores, seed %d, %.0f minutes",
		len(firstZones), nodeMemoryBytes>>20, bulkBytes>>20, runtime.NumCPU(), seed, u.script.duration.Minutes())
	path := cmp.Or(*picturePath, filepath.Join(u.dir, "unattended.svg"))
	u.must(os.WriteFile(path, drawRun(u.recording, title), 0o644))
	everyNode := u.nodesStartingWith(0)
	u.summary(t, "unattended: "+title,
		fmt.Sprintf("  repairs     %d replicas repaired, %d snapshots installed",
			u.cluster.countLogged("damaged replica has been repaired", everyNode...), u.cluster.countLogged("snapshot installed", everyNode...)),
		"  service     "+u.recording.servedText()+"; the goal is 99 %",
		"  picture     "+path)
}
