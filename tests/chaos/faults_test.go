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

// scenarios lists the faults in docs/reference/faults.md. Each runs under the full load, and has its own checks.
var scenarios = []struct {
	name string
	run  func(*runner)
}{
	{"paused-leader", pausedLeader},
	{"deposed-leader", deposedLeader},
	{"clock-jump", clockJump},
	{"clock-rate", clockRate},
	{"isolated-follower", isolatedFollower},
	{"one-way", oneWay},
	{"chain", leaderAtTheEnd},
	{"swizzle-clog", func(r *runner) { r.injectBriefly("swizzle-clog", 0) }},
	{"transfer", transferToTheDead},
	{"restart-all", func(r *runner) { r.injectBriefly("restart-all", 0) }},
	{"stalled-peer", stalledPeer},
	{"fsync-error", func(r *runner) { r.diskFails("input/output error", func(s *chaos.Settings) { s.SyncFails = true }) }},
	{"disk-full", diskFull},
	{"slow-disk", slowDisk},
	{"half-open", halfOpen},
}

// TestFaults runs the scenarios one after the other on a cluster of three nodes.
func TestFaults(t *testing.T) {
	r := newRunner(t, clusterOptions{nodes: 3}, "go test -tags chaos ./tests/chaos -count=1 -v -run TestFaults -chaos.network "+*networkKind)
	for _, s := range scenarios {
		r.subtest(t, s.name, func() {
			r.startEpoch()
			s.run(r)
			r.checkEpoch()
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

// TestMajoritiesRing partitions five nodes so that each sees a different majority. At worst, the three members of a
// group are then connected in a chain. All groups must serve.
func TestMajoritiesRing(t *testing.T) {
	r := newRunner(t, clusterOptions{nodes: 5}, "go test -tags chaos ./tests/chaos -count=1 -v -run TestMajoritiesRing -chaos.network "+*networkKind)
	r.startEpoch()
	r.injectBriefly("ring", 0)
	r.checkEpoch()
	if !t.Failed() {
		r.finish()
	}
}

// nodesStartingWith returns all nodes, with the node first at the front.
func (r *runner) nodesStartingWith(first int) []int {
	order := []int{first}
	for i := range r.cluster.Nodes {
		if i != first {
			order = append(order, i)
		}
	}
	return order
}

// withFault injects a fault, calls action, heals the fault, and checks that everything serves again.
func (r *runner) withFault(f fault, action func()) {
	r.inject(f)
	action()
	r.heal(f)
	healedAt := time.Now()
	r.logEvent("healed", "", f.name)
	r.waitRecovered(healedAt, f.name)
}

// injectBriefly injects a fault for two seconds.
func (r *runner) injectBriefly(name string, amount int) {
	f := fault{kind: kindNamed(name), order: r.nodesStartingWith(r.leader(0)), amount: amount}
	r.withFault(f, func() { r.wait(2 * time.Second) })
}

// put writes a key through a node's Redis port, with retries.
func (r *runner) put(i int, key, value string) error {
	return wait.Poll(wait.Deadline, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
		defer cancel()
		return r.clients.redis[i].Set(ctx, key, value, 0).Err()
	})
}

// pausedLeader pauses a leader while a new one is elected and a key is overwritten. When it resumes, it must not
// return the old value, even to a read that arrived during the pause.
func pausedLeader(r *runner) {
	key := r.probes[0]
	leader := r.cluster.LeaderOf(key)
	other := r.nodesStartingWith(leader)[1]
	conn, err := net.Dial("tcp", r.cluster.RESP(leader))
	if !r.must(err) {
		return
	}
	defer conn.Close()
	replies := bufio.NewReader(conn)
	readReply := func() string {
		conn.SetDeadline(time.Now().Add(wait.Deadline))
		head, err := replies.ReadString('\n')
		if err != nil || !strings.HasPrefix(head, "$") {
			return head
		}
		body, _ := replies.ReadString('\n')
		return strings.TrimSpace(body)
	}
	r.must(r.put(other, key, "old"))
	if !r.must(wait.Poll(wait.Deadline, func() error {
		fmt.Fprintf(conn, "GET %s\r\n", key)
		got := readReply()
		if got == "old" {
			return nil
		}
		err := fmt.Errorf("GET %s at its leader: %q", key, got)
		if strings.HasPrefix(got, "-") { // an error reply: an election is under way
			return err
		}
		return wait.Permanent(err)
	})) {
		return
	}
	r.must(r.cluster.signal([]int{leader}, syscall.SIGSTOP))
	err = r.put(other, key, "new")
	fmt.Fprintf(conn, "GET %s\r\n", key) // the kernel buffers the request
	r.must(errors.Join(err, r.cluster.signal([]int{leader}, syscall.SIGCONT)))
	resumedAt := time.Now()
	if got := readReply(); got == "old" {
		r.problem("the paused leader returned a value that had been overwritten during the pause")
	}
	r.injected["pause-leader"]++
	r.waitRecovered(resumedAt, "a pause of the leader")
}

// deposedLeader disconnects a leader from its followers, but not from its clients. It must never return an
// overwritten value.
func deposedLeader(r *runner) {
	key := r.probes[0]
	_, group := r.cluster.Locate(key)
	var leader int
	read := func() (value int64, ok bool) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		response, err := flotillav1.NewKVClient(r.cluster.Conn(leader)).Do(ctx, &flotillav1.Request{Shard: 0, Group: group,
			Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(key)}}}}})
		if err != nil || response.GetCode() != flotillav1.Code_OK || len(response.GetResults()) != 1 {
			return 0, false
		}
		value, err = strconv.ParseInt(string(response.GetResults()[0].GetValue()), 10, 64)
		return value, err == nil
	}
	r.must(r.put(0, key, "1"))
	if !r.must(wait.Poll(wait.Deadline, func() error {
		leader = r.cluster.Leader(group)
		switch value, ok := read(); {
		case !ok:
			return errors.New("the leader answers no read")
		case value != 1:
			return wait.Permanent(fmt.Errorf("a read at the leader answers %d, want 1", value))
		}
		return nil
	})) {
		return
	}

	others := r.nodesStartingWith(leader)[1:]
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
	r.withFault(fault{kind: kindNamed("isolate"), order: r.nodesStartingWith(leader)}, func() {
		// Keep the cut for several election timeouts, and until a write that began after the cut has been acknowledged.
		for cutAt, ackedBefore := time.Now(), acked.Load(); time.Since(cutAt) < 4*time.Second || acked.Load() < ackedBefore+3; {
			if time.Since(cutAt) > wait.Deadline {
				r.problem("nothing was written while the leader was cut off")
				break
			}
			valueMin := acked.Load()
			value, ok := read()
			if !ok {
				r.wait(time.Millisecond)
				continue
			}
			answered++
			if value < valueMin {
				r.problem("an isolated leader returned %d after %d had been acknowledged", value, valueMin)
				break
			}
		}
	})
	stop()
	running.Wait()
	r.logEvent("reads", r.cluster.Nodes[leader].Name, fmt.Sprintf("%d answered while it was cut off, %d writes acknowledged", answered, acked.Load()))
}

// clockJump sets each node's clock an hour off in turn. No key may expire early, and every node must keep serving.
func clockJump(r *runner) {
	const key, ttl, slack = "expires-in-half-an-hour", 30 * time.Minute, time.Minute
	ctx, writtenAt := context.Background(), time.Now()
	r.must(wait.Poll(wait.Deadline, func() error { return r.clients.redis[0].Set(ctx, key, "v", ttl).Err() }))
	for i := range r.cluster.Nodes {
		for _, name := range []string{"clock-jump", "clock-strobe"} {
			f := fault{kind: kindNamed(name), order: r.nodesStartingWith(i), amount: 3600}
			r.withFault(f, func() {
				r.checkServing()
				r.must(r.probeRedisPorts())
			})
		}
		var remaining time.Duration
		err := wait.Poll(wait.Deadline, func() (err error) {
			remaining, err = r.clients.redis[i].TTL(ctx, key).Result()
			return err
		})
		if err != nil || remaining < ttl-time.Since(writtenAt)-slack || remaining > ttl {
			r.problem("the clock of one of three nodes was an hour wrong, and a key that expires in %v has %v left (%v)", ttl, remaining, err)
		}
	}
}

// clockRate checks that the load's history stays linearizable if clock rates differ by 14 %.
func clockRate(r *runner) {
	slow := fault{kind: kindNamed("clock-rate"), order: r.nodesStartingWith(r.leader(0)), amount: 93}
	fast := fault{kind: slow.kind, order: slow.order[1:], amount: 107}
	r.inject(fast)
	r.withFault(slow, func() {
		r.wait(time.Second)
		r.injectBriefly("isolate-leader", 0)
	})
}

// isolatedFollower isolates a node for several election timeouts, and reconnects it. Only a test in virtual time
// asserts that this deposes no leader, because on a busy machine the other nodes may lose contact too.
func isolatedFollower(r *runner) {
	victim := r.nodesStartingWith(r.leader(0))[1]
	r.withFault(fault{kind: kindNamed("isolate"), order: r.nodesStartingWith(victim)}, func() {
		r.checkServing()
		r.wait(2500 * time.Millisecond)
	})
}

// oneWay stops the node that leads the most groups from sending, and then from receiving.
func oneWay(r *runner) {
	for _, name := range []string{"one-way-out", "one-way-in"} {
		f := fault{kind: kindNamed(name), order: r.nodesStartingWith(r.leader(0))}
		r.withFault(f, r.checkServing)
	}
}

// leaderAtTheEnd lets the node that leads the most groups reach only one of the other two.
func leaderAtTheEnd(r *runner) {
	f := fault{kind: kindNamed("chain"), order: r.nodesStartingWith(r.leader(0))}
	r.withFault(f, func() {
		r.checkServing()
		r.wait(time.Second)
		r.checkServing()
	})
}

// transferToTheDead gracefully stops the node that leads the most groups, while a node that could take over is paused.
func transferToTheDead(r *runner) {
	order := r.nodesStartingWith(r.leader(0))
	r.must(r.cluster.signal(order[1:2], syscall.SIGSTOP))
	r.logEvent("stopped", r.names(order[1:2]), "")
	f := fault{kind: kindNamed("terminate"), order: order}
	r.inject(f)
	r.must(r.cluster.signal(order[1:2], syscall.SIGCONT))
	r.checkServing()
	r.heal(f)
	r.waitRecovered(time.Now(), "a graceful stop while another node was paused")
}

// stalledPeer isolates a follower while the other nodes take writes at full speed. They must keep serving, with
// bounded memory.
func stalledPeer(r *runner) {
	f := fault{kind: kindNamed("isolate"), order: r.nodesStartingWith(r.nodesStartingWith(r.leader(0))[2])}
	r.withFault(f, func() {
		r.must(r.flood(512, 128<<10))
		r.checkServing()
		for _, i := range f.order[1:] {
			residentBytes := r.cluster.residentBytes(i)
			r.logEvent("memory", r.cluster.Nodes[i].Name, fmt.Sprintf("%d MiB", residentBytes>>20))
			if residentBytes > residentMax {
				r.problem("%s uses %d MiB while a follower receives nothing", r.cluster.Nodes[i].Name, residentBytes>>20)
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

// diskFails makes a node's disk fail. The node must exit with a message that contains wantMessage, and the other nodes
// must keep serving. The node returns when its disk works again.
func (r *runner) diskFails(wantMessage string, breakDisk func(*chaos.Settings)) {
	victim := r.leader(0)
	r.cluster.lastRun(victim).mayExit.Store(true)
	begin := time.Now()
	r.must(r.cluster.set(victim, breakDisk))
	r.logEvent("disk fails", r.cluster.Nodes[victim].Name, wantMessage)
	r.injected["disk fails: "+wantMessage]++
	r.checkServing()
	if !r.must(r.cluster.waitExit(victim, 1, wantMessage)) {
		return
	}
	r.logEvent("ended", r.cluster.Nodes[victim].Name, "by itself, after "+time.Since(begin).Round(time.Millisecond).String())
	r.checkServing()
	r.must(r.healClass(processFaults, r.nodesStartingWith(victim)))
	r.waitRecovered(time.Now(), "a disk that failed")
}

// diskFull fills a node's disk, and checks that the other nodes keep serving. The node still considers its disk full
// for a few seconds after there is space again. The scenario waits for that to end, or the next scenario would have
// two impaired nodes.
func diskFull(r *runner) {
	victim := r.leader(0)
	r.withFault(fault{kind: kindNamed("disk-full"), order: r.nodesStartingWith(victim)}, func() { r.wait(2 * time.Second) })
	n := r.cluster.Nodes[victim]
	if r.must(wait.Poll(wait.Deadline, func() error {
		out, err := r.cluster.TryRun(context.Background(), "status", "-o", "json", "--server", r.cluster.GRPC(victim))
		if err == nil && strings.Contains(out, "the disk is full") {
			return fmt.Errorf("%s still considers its disk full", n.Name)
		}
		return err
	})) {
		r.logEvent("has room", n.Name, "")
	}
}

// slowDisk makes syncs take half a second on the node that leads the most groups. All shards must serve.
func slowDisk(r *runner) {
	f := fault{kind: kindNamed("slow-disk-leader"), order: r.nodesStartingWith(r.leader(0)), amount: 500}
	r.withFault(f, func() {
		r.checkServing()
		r.wait(time.Second)
		r.checkServing()
	})
}

// halfOpen creates connections whose other end has silently disappeared. Proxies can simply forget connections.
// Without proxies, it kills the node while its network is cut.
func halfOpen(r *runner) {
	victim := r.leader(0)
	if _, ok := r.cluster.network.(forgetter); ok {
		r.withFault(fault{kind: kindNamed("half-open"), order: r.nodesStartingWith(victim)}, r.checkServing)
		return
	}
	f := fault{kind: kindNamed("isolate"), order: r.nodesStartingWith(victim)}
	r.withFault(f, func() {
		r.must(r.cluster.kill([]int{victim}))
		r.startAll([]int{victim})
		r.checkServing()
	})
	r.injected["half-open"]++
}
