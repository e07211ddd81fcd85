package planner

import (
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

const oneDay = 24 * time.Hour

// spell is an extra load on some shards, in cores for each.
type spell struct {
	until         time.Duration
	shards        []int
	reads, writes float64
}

// workdays is the load of a busy cluster. It depends only on its seed, and not on the planner's decisions.
type workdays struct {
	random *rand.Rand
	// peaks has the cores that each shard takes at the height of the day.
	peaks []float64
	// A hot key stays for a minute to two hours, and a batch job for 20 minutes to three hours.
	hotKeys, jobs []spell
	// The links of the node flapping are slow and well in turn, for the first hour of every six.
	flapping raft.NodeID
	isSlow   bool
	nextFlap time.Duration
	watch    SpeedWatch
}

func newWorkdays(seed uint64, nodes, shards int) *workdays {
	w := &workdays{random: rand.New(rand.NewPCG(seed, 0)), hotKeys: make([]spell, 1+nodes/12), jobs: make([]spell, 1+nodes/50)}
	for range shards {
		// With the writes at followers, that is about half of a node's two cores.
		w.peaks = append(w.peaks, 0.7*float64(nodes)/float64(shards)*math.Exp(0.4*w.random.NormFloat64()))
	}
	return w
}

// between returns a number whose logarithm is evenly distributed.
func (w *workdays) between(low, high float64) float64 {
	return low * math.Pow(high/low, w.random.Float64())
}

func (w *workdays) minutes(low, high float64) time.Duration {
	return time.Duration(w.between(low, high) * float64(time.Minute))
}

// setDemand sets what the clients ask for at present.
func (w *workdays) setDemand(f *busyFleet) {
	wave := 0.65 + 0.35*math.Sin(2*math.Pi*float64(f.now)/float64(oneDay))
	for i, peak := range w.peaks {
		cores := peak * wave * (0.9 + 0.2*w.random.Float64())
		f.reads[i], f.writes[i] = 0.8*cores, 0.2*cores
	}
	for i, s := range w.hotKeys {
		if f.now >= s.until {
			w.hotKeys[i] = spell{until: f.now + w.minutes(1, 120), shards: []int{w.random.IntN(len(w.peaks))}, reads: w.between(0.05, 0.8)}
		}
	}
	for i, s := range w.jobs {
		switch {
		case f.now < s.until:
		case s.shards != nil:
			w.jobs[i] = spell{until: f.now + w.minutes(120, 600)}
		default:
			w.jobs[i] = spell{until: f.now + w.minutes(20, 180), shards: w.random.Perm(len(w.peaks))[:len(w.peaks)/64], reads: 0.15, writes: 0.1}
		}
	}
	for _, spells := range [][]spell{w.hotKeys, w.jobs} {
		for _, s := range spells {
			for _, shard := range s.shards {
				f.reads[shard] += s.reads
				f.writes[shard] += s.writes
			}
		}
	}
}

// flapLinks sets the round trips for a minute, and records the verdicts on them.
func (w *workdays) flapLinks(f *busyFleet) {
	phase := (f.now - time.Hour) % (6 * time.Hour)
	if phase == 0 {
		w.flapping = raft.NodeID(1 + w.random.IntN(len(f.state.Nodes)))
	}
	if f.now >= w.nextFlap {
		w.isSlow, w.nextFlap = !w.isSlow && phase < time.Hour, f.now+w.minutes(1, 5)
	}
	if !w.isSlow && !f.state.IsSlow(w.flapping) {
		// Nothing could change, and a review takes as long as a plan.
		return
	}
	linked := linkedFleet{fleet: f.fleet}
	if w.isSlow {
		linked.ofNode = map[raft.NodeID]topology.RoundTrip{w.flapping: millis(300, 300, 2)}
	}
	links := linked.links()
	for _, at := range []time.Duration{f.now, f.now + verdictAfter} {
		for _, verdict := range w.watch.Review(time.UnixMilli(at.Milliseconds()), f.state, links, new(topology.Observed)) {
			f.mustOrder(verdict)
		}
	}
}

// simulateWorkdays runs a cluster with 10 GiB and about 20 shards for each node.
func simulateWorkdays(t *testing.T, seed uint64, nodes int, d time.Duration) tally {
	initCmd := topologytest.AutoGroups(1 << bits.Len(uint(16*nodes)))
	f := newBusyFleet(t, initCmd, int64(nodes)*10*gb, machines(nodes, "abc", 2 /* cores */, 200*gb))
	w := newWorkdays(seed, nodes, len(f.reads))
	for range d / time.Minute {
		w.setDemand(f)
		w.flapLinks(f)
		f.advance(time.Minute)
		// A step of a minute would hide how soon the planner ends an overload. Short steps all week would take too long.
		demand, _ := f.demand()
		f.tick = topology.Choose(slices.Max(demand) > 0.9, 10*time.Second, time.Minute)
		f.run(time.Minute)
		if w.isSlow && len(f.ledBy(w.flapping)) > 0 {
			f.slowLeading += time.Minute
		}
	}
	// Count new replicas too. The move of a shard writes three copies.
	f.movedBytes += f.copiedBytes / 3
	t.Logf("%d GiB moved, %d changes of leader; overloaded: nodes %v, groups %v; slow leaders %v",
		f.movedBytes/gb, f.transfers, f.nodeOverload, f.groupOverload, f.slowLeading)
	return f.tally
}

// compareWorkdays checks the planner against what the rules of release 0.6.0 did under the same load. Those evened out
// the loads of the groups, however idle the nodes were.
func compareWorkdays(t *testing.T, before, after tally) {
	if 10*after.movedBytes > before.movedBytes {
		t.Error("more than a tenth of the bytes have moved")
	}
	if after.nodeOverload > before.nodeOverload {
		t.Error("nodes were overloaded for longer")
	}
	if after.slowLeading > 0 {
		t.Error("a slow node has led")
	}
}

func TestAMorningOf12Nodes(t *testing.T) {
	compareWorkdays(t, tally{movedBytes: 168 * gb}, simulateWorkdays(t, 0 /* seed */, 12 /* nodes */, 8*time.Hour))
}
