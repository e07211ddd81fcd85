//go:build chaos

package chaos

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/chaos"
)

// serveWithin is how long shards may be without a leader during a fault that
// leaves a majority. An election takes a second or two; the rest is for machines
// with other work.
const serveWithin = 15 * time.Second

// scenarios are the faults in docs/faults.md, each with the whole load and its
// own check.
var scenarios = []struct {
	name string
	play func(*runner)
}{
	{"paused-leader", pausedLeader},
	{"leased-leader", leasedLeader},
	{"clock-jump", clockJump},
	{"clock-rate", clockRate},
	{"isolated-follower", isolatedFollower},
	{"one-way", oneWay},
	{"chain", leaderAtTheEnd},
	{"swizzle-clog", func(r *runner) { r.play("swizzle-clog", 0) }},
	{"transfer", transferToTheDead},
	{"restart-all", func(r *runner) { r.play("restart-all", 0) }},
	{"stalled-peer", stalledPeer},
	{"fsync-error", func(r *runner) { r.diskFails("input/output error", func(s *chaos.Settings) { s.SyncFails = true }) }},
	{"disk-full", diskFull},
	{"slow-disk", slowDisk},
	{"half-open", halfOpen},
}

// TestFaults runs the scenarios one after the other on a cluster of three nodes.
func TestFaults(t *testing.T) {
	r := newRunner(t, clusterOptions{nodes: 3, leases: true}, "go test -tags chaos ./tests/chaos -count=1 -v -run TestFaults -chaos.network "+*networkKind)
	for _, s := range scenarios {
		r.part(t, s.name, func() {
			r.load()
			s.play(r)
			r.judge()
		})
		if t.Failed() {
			break // the next scenario expects a healthy cluster
		}
	}
	if !t.Failed() {
		r.finish()
	}
	r.summary(t, fmt.Sprintf("each fault by itself: 3 nodes on %s, %s", r.cluster.network, time.Since(r.began).Round(time.Second)))
}

// TestMajoritiesRing: five nodes that each see a different majority. At worst,
// the three members of a group are then connected in a chain. They must serve.
func TestMajoritiesRing(t *testing.T) {
	r := newRunner(t, clusterOptions{nodes: 5}, "go test -tags chaos ./tests/chaos -count=1 -v -run TestMajoritiesRing -chaos.network "+*networkKind)
	r.load()
	r.play("ring", 0)
	r.judge()
	if !t.Failed() {
		r.finish()
	}
}

// order returns all nodes, starting with one of them.
func (r *runner) order(first int) []int {
	order := []int{first}
	for i := range r.cluster.nodes {
		if i != first {
			order = append(order, i)
		}
	}
	return order
}

// during injects a fault, calls do, heals the fault and requires that everything
// serves again.
func (r *runner) during(f fault, do func()) {
	r.inject(f)
	do()
	r.heal(f)
	healed := time.Now()
	r.note("healed", "", f.name)
	r.recovered(healed, f.name)
}

// play injects a fault for two seconds.
func (r *runner) play(name string, amount int) {
	f := fault{kind: kindNamed(name), order: r.order(r.leader(0)), amount: amount}
	r.during(f, func() { r.wait(2 * time.Second) })
}

// leaderOf returns the node that leads a shard's group, and the group.
func (r *runner) leaderOf(shard int) (leader int, group uint64, err error) {
	err = eventually(serveWithin, func() error {
		all, err := r.cluster.shards()
		if err != nil {
			return err
		}
		s, err := r.cluster.status()
		if err != nil {
			return err
		}
		for _, g := range s.Groups {
			if g.ID == all[shard].Group {
				group, leader = g.ID, r.cluster.node(s, g.LeaderNode)
			}
		}
		if leader < 0 {
			return fmt.Errorf("shard %d has no leader", shard)
		}
		return nil
	})
	return leader, group, err
}

// put writes a key through a node's Redis port, with retries.
func (r *runner) put(i int, key, value string) error {
	return eventually(serveWithin, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
		defer cancel()
		return r.clients.redis[i].Set(ctx, key, value, 0).Err()
	})
}

// pausedLeader: a leader is paused while another one is elected and a key is
// overwritten. When it resumes, it must not return the old value, not even to a
// read that was waiting. The pause is longer than any lease.
func pausedLeader(r *runner) {
	key := r.probes[0]
	leader, _, err := r.leaderOf(0)
	if !r.must(err) {
		return
	}
	other := r.order(leader)[1]
	conn, err := net.Dial("tcp", r.cluster.nodes[leader].resp())
	if !r.must(err) {
		return
	}
	defer conn.Close()
	answers := bufio.NewReader(conn)
	ask := func() string {
		conn.SetDeadline(time.Now().Add(serveWithin))
		head, err := answers.ReadString('\n')
		if err != nil || !strings.HasPrefix(head, "$") {
			return head
		}
		body, _ := answers.ReadString('\n')
		return strings.TrimSpace(body)
	}
	r.must(r.put(other, key, "old"))
	fmt.Fprintf(conn, "GET %s\r\n", key)
	if got := ask(); got != "old" {
		r.problem("GET %s at its leader: %q", key, got)
		return
	}
	r.must(r.signal([]int{leader}, syscall.SIGSTOP))
	err = r.put(other, key, "new")
	fmt.Fprintf(conn, "GET %s\r\n", key) // its kernel accepts the request
	r.must(errors.Join(err, r.signal([]int{leader}, syscall.SIGCONT)))
	resumed := time.Now()
	if got := ask(); got == "old" {
		r.problem("the paused leader returned a value that had been overwritten during the pause")
	}
	r.injured["pause-leader"]++
	r.recovered(resumed, "a pause of the leader")
}

// leasedLeader: a leader with a lease is disconnected from its followers but not
// from its clients. It must never return an overwritten value.
func leasedLeader(r *runner) {
	leader, group, err := r.leaderOf(0)
	if !r.must(err) {
		return
	}
	key, others := r.probes[0], r.order(leader)[1:]
	kv, disconnect, err := r.cluster.nodes[leader].kv()
	if !r.must(err) {
		return
	}
	defer disconnect()
	read := func() (value int64, ok bool) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		answer, err := kv.Do(ctx, &flotillav1.Request{Shard: 0, Group: group, Consistency: flotillav1.Consistency_LEASE,
			Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(key)}}}}})
		if err != nil || answer.GetCode() != flotillav1.Code_OK || len(answer.GetResults()) != 1 {
			return 0, false
		}
		value, err = strconv.ParseInt(string(answer.GetResults()[0].GetValue()), 10, 64)
		return value, err == nil
	}
	r.must(r.put(others[0], key, "1"))
	if value, ok := read(); !ok || value != 1 {
		r.problem("a lease read at the leader answers %d, %v", value, ok)
		return
	}

	var acked atomic.Int64
	acked.Store(1)
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for n := int64(2); ctx.Err() == nil; n++ {
			opCtx, cancel := context.WithTimeout(context.Background(), opTimeout)
			if r.clients.redis[others[int(n)%len(others)]].Set(opCtx, key, n, 0).Err() == nil {
				acked.Store(n)
			}
			cancel()
			sleep(ctx, time.Millisecond)
		}
	})
	answered := 0
	r.during(fault{kind: kindNamed("isolate"), order: r.order(leader)}, func() {
		for end := time.Now().Add(4 * time.Second); time.Now().Before(end); {
			least := acked.Load()
			value, ok := read()
			if !ok {
				r.wait(time.Millisecond)
				continue
			}
			answered++
			if value < least {
				r.problem("an isolated leader returned %d from its lease after %d had been acknowledged", value, least)
				break
			}
		}
	})
	stop()
	running.Wait()
	r.note("lease reads", r.cluster.nodes[leader].name, fmt.Sprintf("%d answered while it was cut off, %d writes acknowledged", answered, acked.Load()))
	if acked.Load() < 2 {
		r.problem("nothing was written while the leader was cut off: the test tests nothing")
	}
}

// clockJump: the clock of one node after the other is an hour wrong. No key may
// expire early, and every node must keep serving.
func clockJump(r *runner) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	const key = "expires-in-ten-minutes"
	r.must(r.clients.redis[0].Set(ctx, key, "v", 10*time.Minute).Err())
	for i := range r.cluster.nodes {
		for _, name := range []string{"clock-jump", "clock-strobe"} {
			f := fault{kind: kindNamed(name), order: r.order(i), amount: 3600}
			r.during(f, func() {
				r.serves(serveWithin)
				r.must(r.doorsServe(time.Now().Add(serveWithin)))
			})
		}
		ttl, err := r.clients.redis[i].TTL(ctx, key).Result()
		if err != nil || ttl < 8*time.Minute || ttl > 10*time.Minute {
			r.problem("the clock of one of three nodes was an hour wrong, and a key that expires in ten minutes has %v left (%v)", ttl, err)
		}
	}
}

// clockRate: clocks whose speeds differ by 14 % do not break the promises of
// leases, which the load's reads use.
func clockRate(r *runner) {
	slow := fault{kind: kindNamed("clock-rate"), order: r.order(r.leader(0)), amount: 93}
	fast := fault{kind: slow.kind, order: slow.order[1:], amount: 107}
	r.inject(fast)
	r.during(slow, func() {
		r.wait(time.Second)
		r.play("isolate-leader", 0)
	})
}

// isolatedFollower: a node that was isolated for ten election timeouts returns.
// Groups that it did not lead must keep their leaders. The test is inconclusive
// if the others lost contact with each other too because the machine was busy.
func isolatedFollower(r *runner) {
	const tries = 3
	for range tries {
		victim := r.order(r.leader(0))[1]
		others := r.order(victim)[1:]
		lost := r.lostEachOther(others)
		before, after := r.isolated(victim)
		if r.lostEachOther(others) > lost {
			r.note("again", "", "the machine was too busy: the other nodes lost contact too")
			continue
		}
		r.keptLeaders(victim, before, after)
		return
	}
	r.note("SKIPPED", "", "an isolated follower that changes no leader: the machine was too busy each time")
}

// isolated isolates a node and returns the groups' status at the end of that time
// and after the node's return. The time is several election timeouts, but too
// short for the controller to consider the node down and move its leaderships.
func (r *runner) isolated(victim int) (before, after status) {
	var err error
	r.during(fault{kind: kindNamed("isolate"), order: r.order(victim)}, func() {
		r.wait(2500 * time.Millisecond)
		before, err = r.cluster.status()
		r.must(err)
	})
	after, err = r.cluster.status()
	r.must(err)
	return before, after
}

// handedOver returns the groups whose leader was recently ordered to transfer its
// leadership.
func (r *runner) handedOver() map[string]bool {
	out, err := r.cluster.flotilla(10*time.Second, "events", "-o", "json", "--limit", "40", "--server", strings.Join(r.cluster.servers(), ","))
	var events []struct {
		Kind    string    `json:"kind"`
		Subject string    `json:"subject"`
		Time    time.Time `json:"time"`
	}
	if err == nil {
		err = json.Unmarshal(out, &events)
	}
	r.must(err)
	handed := make(map[string]bool)
	for _, e := range events {
		if e.Kind == "transfer-leader" && time.Since(e.Time) < 15*time.Second {
			handed[e.Subject] = true
		}
	}
	return handed
}

// keptLeaders requires that the groups which the node did not lead have the same
// leader as before its return.
func (r *runner) keptLeaders(victim int, before, after status) {
	kept, handed := 0, r.handedOver()
	for i, g := range before.Groups {
		if handed[fmt.Sprintf("group %d", g.ID)] {
			continue // the controller moved the leadership to the preferred node
		}
		if r.cluster.node(before, g.LeaderNode) == victim || g.LeaderNode == 0 {
			continue // unknown to the others at that time
		}
		now := after.Groups[i]
		if now.LeaderNode != g.LeaderNode && r.cluster.node(after, now.LeaderNode) == victim {
			continue // it became leader of a group that prefers it
		}
		if kept++; now.LeaderNode != g.LeaderNode || now.Term != g.Term {
			r.problem("group %d: a node that came back made node %d the leader of term %d; before it was node %d of term %d",
				g.ID, now.LeaderNode, now.Term, g.LeaderNode, g.Term)
		}
	}
	if kept == 0 {
		r.problem("no group kept its leader: %+v and then %+v", before.Groups, after.Groups)
	}
}

// lostEachOther counts in the logs of some nodes how often they considered each
// other down.
func (r *runner) lostEachOther(some []int) (times int) {
	s, err := r.cluster.status()
	r.must(err)
	for _, i := range some {
		for _, n := range s.Nodes {
			if slices.Contains(some, r.cluster.node(s, n.ID)) {
				times += strings.Count(string(r.cluster.nodes[i].life().printed()), fmt.Sprintf(`msg="peer down" node=%s peer=%d`, r.cluster.nodes[i].name, n.ID))
			}
		}
	}
	return times
}

// oneWay: the node with the most leaderships can no longer send, then no longer
// receive.
func oneWay(r *runner) {
	for _, name := range []string{"one-way-out", "one-way-in"} {
		f := fault{kind: kindNamed(name), order: r.order(r.leader(0))}
		r.during(f, func() { r.serves(serveWithin) })
	}
}

// leaderAtTheEnd: the node with the most leaderships only sees one of the other
// two.
func leaderAtTheEnd(r *runner) {
	f := fault{kind: kindNamed("chain"), order: r.order(r.leader(0))}
	r.during(f, func() {
		r.serves(serveWithin)
		r.wait(time.Second)
		r.serves(serveWithin)
	})
}

// transferToTheDead: the node with the most leaderships stops gracefully while a
// node that could take over is paused.
func transferToTheDead(r *runner) {
	order := r.order(r.leader(0))
	r.must(r.signal(order[1:2], syscall.SIGSTOP))
	r.note("stopped", r.names(order[1:2]), "")
	f := fault{kind: kindNamed("terminate"), order: order}
	r.inject(f)
	r.must(r.signal(order[1:2], syscall.SIGCONT))
	r.serves(serveWithin)
	r.heal(f)
	r.recovered(time.Now(), "a graceful stop while another node was paused")
}

// stalledPeer: a follower receives nothing while the others are written to at
// full speed. They must keep serving, with limited memory.
func stalledPeer(r *runner) {
	f := fault{kind: kindNamed("isolate"), order: r.order(r.order(r.leader(0))[2])}
	r.during(f, func() {
		r.must(r.flood(512, 128<<10))
		r.serves(serveWithin)
		for _, i := range f.order[1:] {
			held := r.cluster.nodes[i].life().resident()
			r.note("memory", r.cluster.nodes[i].name, fmt.Sprintf("%d MiB", held>>20))
			if held > residentMax {
				r.problem("%s uses %d MiB while a follower receives nothing", r.cluster.nodes[i].name, held>>20)
			}
		}
	})
}

// flood writes values to all shards, many in parallel.
func (r *runner) flood(values, size int) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	value := make([]byte, size)
	errs := make([]error, 8)
	var running sync.WaitGroup
	for w := range errs {
		running.Go(func() {
			for i := w; i < values && errs[w] == nil; i += len(errs) {
				_, errs[w] = r.clients.store.Put(ctx, fmt.Sprintf("flood-%d", i%64), value)
			}
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

// diskFails: a node whose disk fails must end and say why. The others keep
// serving. The node returns when its disk works again.
func (r *runner) diskFails(says string, fail func(*chaos.Settings)) {
	victim := r.leader(0)
	p := r.cluster.nodes[victim].life()
	p.mayExit.Store(true)
	begin := time.Now()
	r.must(r.cluster.set(victim, fail))
	r.note("disk fails", r.cluster.nodes[victim].name, says)
	r.injured["disk fails: "+says]++
	r.serves(serveWithin)
	if !r.must(p.waitExit(serveWithin, 1, says)) {
		return
	}
	r.note("ended", r.cluster.nodes[victim].name, "by itself, after "+time.Since(begin).Round(time.Millisecond).String())
	r.serves(serveWithin)
	r.must(r.mend(processes, r.order(victim)))
	r.recovered(time.Now(), "a disk that failed")
}

// diskFull: the others keep serving. The node takes its disk for full for some
// seconds after there is room again, and the scenario lasts until that is over.
// Otherwise the next one would have two impaired nodes.
func diskFull(r *runner) {
	victim := r.leader(0)
	r.during(fault{kind: kindNamed("disk-full"), order: r.order(victim)}, func() { r.wait(2 * time.Second) })
	n := r.cluster.nodes[victim]
	if r.must(eventually(recoverWithin, func() error {
		out, err := r.cluster.flotilla(10*time.Second, "status", "-o", "json", "--server", n.grpc())
		if err == nil && bytes.Contains(out, []byte("the disk is full")) {
			return fmt.Errorf("%s still takes its disk for full", n.name)
		}
		return err
	})) {
		r.note("has room", n.name, "")
	}
}

// slowDisk: syncs take half a second on the node with the most leaderships.
// Shards with other leaders must not be affected.
func slowDisk(r *runner) {
	f := fault{kind: kindNamed("slow-disk-leader"), order: r.order(r.leader(0)), amount: 500}
	const others = 3 * time.Second
	r.during(f, func() {
		r.serves(serveWithin)
		s, err := r.cluster.status()
		all, shardsErr := r.cluster.shards()
		if !r.must(errors.Join(err, shardsErr)) {
			return
		}
		led := make(map[uint64]int)
		for _, g := range s.Groups {
			led[g.ID] = r.cluster.node(s, g.LeaderNode)
		}
		longest, asked := time.Duration(0), 0
		for i, key := range r.probes {
			if led[all[i].Group] == f.order[0] {
				continue
			}
			ctx, cancel := context.WithTimeout(context.Background(), serveWithin)
			begin := time.Now()
			r.must(probe(ctx, r.clients.store, key))
			longest, asked = max(longest, time.Since(begin)), asked+1
			cancel()
		}
		r.note("others", "", fmt.Sprintf("%d shards with other leaders: %s at most", asked, longest.Round(time.Millisecond)))
		if longest > others {
			r.problem("a write and a read of a shard with a healthy leader took %s while another node's disk was slow; want less than %s", longest, others)
		}
	})
}

// halfOpen: connections whose other end has disappeared silently. Without
// proxies, which can forget connections, the node is killed while its network is
// cut.
func halfOpen(r *runner) {
	victim := r.leader(0)
	if _, can := r.cluster.network.(forgetter); can {
		r.during(fault{kind: kindNamed("half-open"), order: r.order(victim)}, func() { r.serves(serveWithin) })
		return
	}
	f := fault{kind: kindNamed("isolate"), order: r.order(victim)}
	r.during(f, func() {
		r.must(r.kill([]int{victim}))
		r.must(r.startAll([]int{victim}))
		r.serves(serveWithin)
	})
	r.injured["half-open"]++
}
