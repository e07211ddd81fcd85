//go:build chaos

package chaos

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/chaos"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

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
	for i := range r.cluster.Nodes {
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

// put writes a key through a node's Redis port, with retries.
func (r *runner) put(i int, key, value string) error {
	return wait.Poll(wait.Deadline, func() error {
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
	leader := r.cluster.LeaderOf(key)
	other := r.order(leader)[1]
	conn, err := net.Dial("tcp", r.cluster.RESP(leader))
	if !r.must(err) {
		return
	}
	defer conn.Close()
	answers := bufio.NewReader(conn)
	ask := func() string {
		conn.SetDeadline(time.Now().Add(wait.Deadline))
		head, err := answers.ReadString('\n')
		if err != nil || !strings.HasPrefix(head, "$") {
			return head
		}
		body, _ := answers.ReadString('\n')
		return strings.TrimSpace(body)
	}
	r.must(r.put(other, key, "old"))
	if !r.must(wait.Poll(wait.Deadline, func() error {
		fmt.Fprintf(conn, "GET %s\r\n", key)
		got := ask()
		if got == "old" {
			return nil
		}
		err := fmt.Errorf("GET %s at its leader: %q", key, got)
		if strings.HasPrefix(got, "-") { // an error reply: an election is under way
			return err
		}
		return wait.Final(err)
	})) {
		return
	}
	r.must(r.cluster.signal([]int{leader}, syscall.SIGSTOP))
	err = r.put(other, key, "new")
	fmt.Fprintf(conn, "GET %s\r\n", key) // its kernel accepts the request
	r.must(errors.Join(err, r.cluster.signal([]int{leader}, syscall.SIGCONT)))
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
	key := r.probes[0]
	_, group := r.cluster.Locate(key)
	var leader int
	read := func() (value int64, ok bool) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		answer, err := flotillav1.NewKVClient(r.cluster.Conn(leader)).Do(ctx, &flotillav1.Request{Shard: 0, Group: group, Consistency: flotillav1.Consistency_LEASE,
			Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(key)}}}}})
		if err != nil || answer.GetCode() != flotillav1.Code_OK || len(answer.GetResults()) != 1 {
			return 0, false
		}
		value, err = strconv.ParseInt(string(answer.GetResults()[0].GetValue()), 10, 64)
		return value, err == nil
	}
	r.must(r.put(0, key, "1"))
	if !r.must(wait.Poll(wait.Deadline, func() error {
		leader = r.cluster.Leader(group)
		switch value, ok := read(); {
		case !ok:
			return errors.New("the leader answers no lease read")
		case value != 1:
			return wait.Final(fmt.Errorf("a lease read at the leader answers %d, want 1", value))
		}
		return nil
	})) {
		return
	}

	others := r.order(leader)[1:]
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
		// The cut lasts for longer than any lease, and until a write that began after it was acknowledged.
		for cut, before := time.Now(), acked.Load(); time.Since(cut) < 4*time.Second || acked.Load() < before+3; {
			if time.Since(cut) > wait.Deadline {
				r.problem("nothing was written while the leader was cut off")
				break
			}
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
	r.note("lease reads", r.cluster.Nodes[leader].Name, fmt.Sprintf("%d answered while it was cut off, %d writes acknowledged", answered, acked.Load()))
}

// clockJump: the clock of one node after the other is an hour wrong. No key may
// expire early, and every node must keep serving.
func clockJump(r *runner) {
	const key, ttl, slack = "expires-in-half-an-hour", 30 * time.Minute, time.Minute
	ctx, written := context.Background(), time.Now()
	r.must(wait.Poll(wait.Deadline, func() error { return r.clients.redis[0].Set(ctx, key, "v", ttl).Err() }))
	for i := range r.cluster.Nodes {
		for _, name := range []string{"clock-jump", "clock-strobe"} {
			f := fault{kind: kindNamed(name), order: r.order(i), amount: 3600}
			r.during(f, func() {
				r.serves()
				r.must(r.doorsServe())
			})
		}
		var left time.Duration
		err := wait.Poll(wait.Deadline, func() (err error) {
			left, err = r.clients.redis[i].TTL(ctx, key).Result()
			return err
		})
		if err != nil || left < ttl-time.Since(written)-slack || left > ttl {
			r.problem("the clock of one of three nodes was an hour wrong, and a key that expires in %v has %v left (%v)", ttl, left, err)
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

// isolatedFollower: a node is isolated for several election timeouts, and returns.
// That it deposes no leader is asserted in virtual time, because on a busy machine
// the others may lose each other too.
func isolatedFollower(r *runner) {
	victim := r.order(r.leader(0))[1]
	r.during(fault{kind: kindNamed("isolate"), order: r.order(victim)}, func() {
		r.serves()
		r.wait(2500 * time.Millisecond)
	})
}

// oneWay: the node with the most leaderships can no longer send, then no longer
// receive.
func oneWay(r *runner) {
	for _, name := range []string{"one-way-out", "one-way-in"} {
		f := fault{kind: kindNamed(name), order: r.order(r.leader(0))}
		r.during(f, r.serves)
	}
}

// leaderAtTheEnd: the node with the most leaderships only sees one of the other
// two.
func leaderAtTheEnd(r *runner) {
	f := fault{kind: kindNamed("chain"), order: r.order(r.leader(0))}
	r.during(f, func() {
		r.serves()
		r.wait(time.Second)
		r.serves()
	})
}

// transferToTheDead: the node with the most leaderships stops gracefully while a
// node that could take over is paused.
func transferToTheDead(r *runner) {
	order := r.order(r.leader(0))
	r.must(r.cluster.signal(order[1:2], syscall.SIGSTOP))
	r.note("stopped", r.names(order[1:2]), "")
	f := fault{kind: kindNamed("terminate"), order: order}
	r.inject(f)
	r.must(r.cluster.signal(order[1:2], syscall.SIGCONT))
	r.serves()
	r.heal(f)
	r.recovered(time.Now(), "a graceful stop while another node was paused")
}

// stalledPeer: a follower receives nothing while the others are written to at
// full speed. They must keep serving, with limited memory.
func stalledPeer(r *runner) {
	f := fault{kind: kindNamed("isolate"), order: r.order(r.order(r.leader(0))[2])}
	r.during(f, func() {
		r.must(r.flood(512, 128<<10))
		r.serves()
		for _, i := range f.order[1:] {
			held := r.cluster.resident(i)
			r.note("memory", r.cluster.Nodes[i].Name, fmt.Sprintf("%d MiB", held>>20))
			if held > residentMax {
				r.problem("%s uses %d MiB while a follower receives nothing", r.cluster.Nodes[i].Name, held>>20)
			}
		}
	})
}

// flood writes values to all shards, many in parallel.
func (r *runner) flood(values, size int) error {
	value := make([]byte, size)
	errs := make([]error, 8)
	var running sync.WaitGroup
	for w := range errs {
		running.Go(func() {
			for i := w; i < values && errs[w] == nil; i += len(errs) {
				_, errs[w] = r.clients.store.Put(context.Background(), fmt.Sprintf("flood-%d", i%64), value)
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
	r.cluster.life(victim).mayExit.Store(true)
	begin := time.Now()
	r.must(r.cluster.set(victim, fail))
	r.note("disk fails", r.cluster.Nodes[victim].Name, says)
	r.injured["disk fails: "+says]++
	r.serves()
	if !r.must(r.cluster.ends(victim, 1, says)) {
		return
	}
	r.note("ended", r.cluster.Nodes[victim].Name, "by itself, after "+time.Since(begin).Round(time.Millisecond).String())
	r.serves()
	r.must(r.mend(processFaults, r.order(victim)))
	r.recovered(time.Now(), "a disk that failed")
}

// diskFull: the others keep serving. The node takes its disk for full for some
// seconds after there is room again, and the scenario lasts until that is over.
// Otherwise the next one would have two impaired nodes.
func diskFull(r *runner) {
	victim := r.leader(0)
	r.during(fault{kind: kindNamed("disk-full"), order: r.order(victim)}, func() { r.wait(2 * time.Second) })
	n := r.cluster.Nodes[victim]
	if r.must(wait.Poll(wait.Deadline, func() error {
		out, err := r.cluster.Try(context.Background(), "status", "-o", "json", "--server", r.cluster.GRPC(victim))
		if err == nil && strings.Contains(out, "the disk is full") {
			return fmt.Errorf("%s still takes its disk for full", n.Name)
		}
		return err
	})) {
		r.note("has room", n.Name, "")
	}
}

// slowDisk: syncs take half a second on the node with the most leaderships.
// All shards must serve.
func slowDisk(r *runner) {
	f := fault{kind: kindNamed("slow-disk-leader"), order: r.order(r.leader(0)), amount: 500}
	r.during(f, func() {
		r.serves()
		r.wait(time.Second)
		r.serves()
	})
}

// halfOpen: connections whose other end has disappeared silently. Without
// proxies, which can forget connections, the node is killed while its network is
// cut.
func halfOpen(r *runner) {
	victim := r.leader(0)
	if _, can := r.cluster.network.(forgetter); can {
		r.during(fault{kind: kindNamed("half-open"), order: r.order(victim)}, r.serves)
		return
	}
	f := fault{kind: kindNamed("isolate"), order: r.order(victim)}
	r.during(f, func() {
		r.must(r.cluster.kill([]int{victim}))
		r.startAll([]int{victim})
		r.serves()
	})
	r.injured["half-open"]++
}
