//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"syscall"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/chaos"
)

// class is the part of the system that a fault affects. A round has at most one fault of each class, so that healing
// one does not undo another.
type class uint8

const (
	processFaults class = iota
	networkFaults
	clockFaults
	diskFaults
)

// kind is a kind of fault.
type kind struct {
	name  string
	class class
	// weight is the kind's relative probability within its class. 0 means 1.
	weight int
	// amounts lists the possible strengths of the fault. The unit depends on the kind.
	amounts []int
	// supportedBy reports whether the network supports the fault; nil means that every
	// network does.
	supportedBy func(network) bool
	// inject causes the fault and describes the affected nodes. heal must be able to undo all of it.
	inject func(*runner, fault) (where string, err error)
	// heal ends the fault. If it is nil, healClass ends all faults of the class.
	heal func(*runner, fault) error
}

// fault is a randomly chosen instance of a kind.
type fault struct {
	*kind
	// order lists all nodes in random order. The fault affects the first ones.
	order  []int
	amount int
}

// minority returns the nodes that a fault on a minority affects.
func (f fault) minority() []int { return f.order[:max(1, (len(f.order)-1)/2)] }

// kinds lists all kinds of faults.
var kinds = []*kind{
	{name: "kill", class: processFaults, weight: 3, inject: func(r *runner, f fault) (string, error) {
		return r.names(f.minority()), r.cluster.kill(f.minority())
	}},
	{name: "kill-leader", class: processFaults, weight: 2, inject: func(r *runner, f fault) (string, error) {
		victim := []int{r.leader(f.order[0])}
		return r.names(victim), r.cluster.kill(victim)
	}},
	{name: "crash-loop", class: processFaults, amounts: []int{20, 200, 800}, inject: crashLoop},
	{name: "restart-all", class: processFaults, inject: func(r *runner, f fault) (string, error) {
		err := r.cluster.kill(f.order)
		r.startAll(f.order)
		return "all", err
	}},
	{name: "terminate", class: processFaults, weight: 2, inject: terminate},
	{name: "pause", class: processFaults, weight: 3, amounts: []int{200, 800, 2500}, inject: func(r *runner, f fault) (string, error) {
		return r.names(f.minority()), r.pause(f.minority(), time.Duration(f.amount)*time.Millisecond)
	}},
	{name: "pause-leader", class: processFaults, weight: 2, amounts: []int{800, 2500}, inject: func(r *runner, f fault) (string, error) {
		victim := []int{r.leader(f.order[0])}
		return r.names(victim), r.pause(victim, time.Duration(f.amount)*time.Millisecond)
	}},
	{name: "pause-all", class: processFaults, amounts: []int{500, 1500}, inject: func(r *runner, f fault) (string, error) {
		return "all", r.pause(f.order, time.Duration(f.amount)*time.Millisecond)
	}},
	{name: "fsync-error", class: processFaults, inject: func(r *runner, f fault) (string, error) {
		return r.names(f.order[:1]), r.breakDisk(f.order[0], "input/output error", func(s *chaos.Settings) { s.SyncFails = true })
	}},
	{name: "disk-full", class: processFaults, inject: func(r *runner, f fault) (string, error) {
		// The node waits for space and keeps running.
		return r.names(f.order[:1]), r.cluster.set(f.order[0], func(s *chaos.Settings) { s.DiskFull = true })
	}},

	{name: "isolate", class: networkFaults, weight: 2, inject: func(r *runner, f fault) (string, error) {
		return r.names(f.order[:1]), r.split(f.order[:1], f.order[1:])
	}},
	{name: "isolate-leader", class: networkFaults, weight: 2, inject: func(r *runner, f fault) (string, error) {
		victim := []int{r.leader(f.order[0])}
		return r.names(victim), r.split(victim, allExcept(f.order, victim[0]))
	}},
	{name: "partition", class: networkFaults, weight: 2, inject: func(r *runner, f fault) (string, error) {
		minority := f.minority()
		majority := f.order[len(minority):]
		return r.names(minority) + "|" + r.names(majority), r.split(minority, majority)
	}},
	{name: "bridge", class: networkFaults, inject: bridge},
	{name: "ring", class: networkFaults, inject: ring},
	{name: "chain", class: networkFaults, inject: chain},
	{name: "one-way-out", class: networkFaults, weight: 2, inject: func(r *runner, f fault) (string, error) {
		return r.names(f.order[:1]) + " ->x", r.forEachPair(f.order[:1], f.order[1:], r.cluster.network.cut)
	}},
	{name: "one-way-in", class: networkFaults, weight: 2, inject: func(r *runner, f fault) (string, error) {
		return "x-> " + r.names(f.order[:1]), r.forEachPair(f.order[1:], f.order[:1], r.cluster.network.cut)
	}},
	{name: "swizzle-clog", class: networkFaults, weight: 2, inject: swizzle, heal: unswizzle},
	{name: "half-open", class: networkFaults, supportedBy: func(n network) bool { _, ok := n.(forgetter); return ok },
		inject: func(r *runner, f fault) (string, error) {
			return r.names(f.order[:1]), r.forEachPair(f.order[:1], f.order[1:], r.cluster.network.(forgetter).forget)
		}},
	{name: "bandwidth", class: networkFaults, amounts: []int{16 << 10, 64 << 10, 256 << 10}, inject: func(r *runner, f fault) (string, error) {
		return fmt.Sprintf("%s %d KiB/s", r.names(f.order[:1]), f.amount>>10), r.cluster.network.limit(f.order[0], f.amount)
	}},
	{name: "delay", class: networkFaults, amounts: []int{20, 100, 400}, supportedBy: func(n network) bool { _, ok := n.(delayer); return ok },
		inject: func(r *runner, f fault) (string, error) {
			return fmt.Sprintf("%s %d ms", r.names(f.order[:1]), f.amount), r.delay(f.order[:1], f.order[1:], time.Duration(f.amount)*time.Millisecond)
		}},

	{name: "clock-jump", class: clockFaults, weight: 2, amounts: []int{3600, -3600, 5, -5}, inject: func(r *runner, f fault) (string, error) {
		return fmt.Sprintf("%s %+d s", r.names(f.order[:1]), f.amount), r.jumpClock(f.order[0], f.amount)
	}},
	{name: "clock-strobe", class: clockFaults, amounts: []int{3600, 2}, inject: func(r *runner, f fault) (string, error) {
		var errs []error
		for i := range 10 {
			errs = append(errs, r.jumpClock(f.order[0], f.amount*(1-2*(i%2))))
			r.wait(50 * time.Millisecond)
		}
		return fmt.Sprintf("%s +-%d s", r.names(f.order[:1]), f.amount), errors.Join(errs...)
	}},
	{name: "clock-rate", class: clockFaults, weight: 2, amounts: []int{93, 107}, inject: func(r *runner, f fault) (string, error) {
		return fmt.Sprintf("%s %d%%", r.names(f.minority()), f.amount), r.setEach(f.minority(), func(s *chaos.Settings) { s.ClockRate = float64(f.amount) / 100 })
	}},

	{name: "slow-disk", class: diskFaults, amounts: []int{20, 100, 500}, inject: func(r *runner, f fault) (string, error) {
		return fmt.Sprintf("%s %d ms", r.names(f.minority()), f.amount), r.slowDisks(f.minority(), f.amount)
	}},
	{name: "slow-disk-leader", class: diskFaults, amounts: []int{100, 500}, inject: func(r *runner, f fault) (string, error) {
		victim := []int{r.leader(f.order[0])}
		return fmt.Sprintf("%s %d ms", r.names(victim), f.amount), r.slowDisks(victim, f.amount)
	}},
}

// kindNamed returns the kind with the given name.
func kindNamed(name string) *kind {
	for _, k := range kinds {
		if k.name == name {
			return k
		}
	}
	panic("no kind of fault is named " + name)
}

// healClass ends all faults of a class.
func (r *runner) healClass(c class, nodes []int) error {
	switch c {
	case processFaults:
		err := r.setEach(nodes, func(s *chaos.Settings) { s.SyncFails, s.DiskFull = false, false })
		r.startAll(nodes)
		return err
	case networkFaults:
		return r.healNetwork(nodes)
	case clockFaults:
		return r.setEach(nodes, func(s *chaos.Settings) { s.ClockOffset, s.ClockRate = 0, 1 })
	}
	return r.slowDisks(nodes, 0)
}

func (r *runner) names(nodes []int) string {
	var names []string
	for _, i := range nodes {
		names = append(names, r.cluster.Nodes[i].Name)
	}
	return strings.Join(names, ",")
}

// wait lets a fault last for some time.
func (r *runner) wait(d time.Duration) { sleep(context.Background(), d) }

// leader returns the node that leads the most groups, or fallback if no status is available.
func (r *runner) leader(fallback int) int {
	i, known := r.cluster.busiest()
	if !known {
		r.logEvent("no status", r.cluster.Nodes[fallback].Name, "is used instead of the leader")
		return fallback
	}
	return i
}

func allExcept(nodes []int, excluded int) (others []int) {
	for _, i := range nodes {
		if i != excluded {
			others = append(others, i)
		}
	}
	return others
}

// startAll starts the nodes that are not running, in this order.
func (r *runner) startAll(nodes []int) {
	for _, i := range nodes {
		if !r.cluster.IsRunning(i) {
			r.cluster.start(i)
		}
	}
}

func (r *runner) pause(victims []int, d time.Duration) error {
	err := r.cluster.signal(victims, syscall.SIGSTOP)
	r.wait(d)
	return errors.Join(err, r.cluster.signal(victims, syscall.SIGCONT))
}

func crashLoop(r *runner, f fault) (string, error) {
	var errs []error
	for range 3 {
		errs = append(errs, r.cluster.kill(f.order[:1]))
		r.startAll(f.order[:1])
		r.wait(time.Duration(f.amount) * time.Millisecond)
	}
	return fmt.Sprintf("%s 3x %d ms", r.names(f.order[:1]), f.amount), errors.Join(errs...)
}

func terminate(r *runner, f fault) (string, error) {
	r.cluster.lastRun(f.order[0]).mayExit.Store(true)
	return r.names(f.order[:1]), errors.Join(r.cluster.signal(f.order[:1], syscall.SIGTERM), r.cluster.waitExit(f.order[0], 0, ""))
}

// breakDisk makes a node's disk fail. The node must exit with a message that contains wantMessage. If it writes nothing
// for a few seconds, for example because it is isolated, it is killed instead.
func (r *runner) breakDisk(i int, wantMessage string, change func(*chaos.Settings)) error {
	process := r.cluster.lastRun(i)
	process.mayExit.Store(true)
	if err := r.cluster.set(i, change); err != nil {
		return err
	}
	select {
	case <-process.Exited:
	case <-time.After(5 * time.Second):
		if !process.HasPrinted(wantMessage) {
			r.logEvent("wrote nothing", process.Name, "and is killed")
			return r.cluster.kill([]int{i})
		}
	}
	return r.cluster.waitExit(i, 1, wantMessage)
}

// forEachPair calls action for each pair of two different nodes, the first in from and the second in to.
func (r *runner) forEachPair(from, to []int, action func(from, to int) error) (err error) {
	for _, a := range from {
		for _, b := range to {
			if a != b {
				err = errors.Join(err, action(a, b))
			}
		}
	}
	return err
}

// split disconnects two sets of nodes from each other, in both directions.
func (r *runner) split(side, otherSide []int) error {
	return errors.Join(r.forEachPair(side, otherSide, r.cluster.network.cut), r.forEachPair(otherSide, side, r.cluster.network.cut))
}

// rejoin undoes split.
func (r *runner) rejoin(side, otherSide []int) error {
	return errors.Join(r.forEachPair(side, otherSide, r.cluster.network.join), r.forEachPair(otherSide, side, r.cluster.network.join))
}

// healNetwork ends all network faults.
func (r *runner) healNetwork(nodes []int) (err error) {
	for _, i := range nodes {
		err = errors.Join(err, r.cluster.network.limit(i, 0))
	}
	return errors.Join(err, r.delay(nodes, nodes, 0), r.forEachPair(nodes, nodes, r.cluster.network.join))
}

func (r *runner) delay(from, to []int, delay time.Duration) error {
	d, ok := r.cluster.network.(delayer)
	if !ok {
		return nil // this network cannot delay, so no delay has been injected
	}
	set := func(a, b int) error { return d.delay(a, b, delay) }
	return errors.Join(r.forEachPair(from, to, set), r.forEachPair(to, from, set))
}

// bridge partitions the nodes into two halves, with one node that can reach both.
func bridge(r *runner, f fault) (string, error) {
	middle, half := f.order[0], (len(f.order)+1)/2
	left, right := f.order[1:half], f.order[half:]
	return r.names(left) + "-" + r.names([]int{middle}) + "-" + r.names(right), r.split(left, right)
}

// ring connects each node only to its neighbours. With five nodes, each then sees a different majority. With three
// nodes all are neighbours, so it disconnects one pair instead.
func ring(r *runner, f fault) (string, error) {
	n := len(f.order)
	if n < 5 {
		return r.names(f.order[:1]) + "|" + r.names(f.order[1:2]), r.split(f.order[:1], f.order[1:2])
	}
	var err error
	for i := range n {
		for j := i + 1; j < n; j++ {
			if j != i+1 && !(i == 0 && j == n-1) {
				err = errors.Join(err, r.split(f.order[i:i+1], f.order[j:j+1]))
			}
		}
	}
	return strings.ReplaceAll(r.names(f.order), ",", "-") + "-", err
}

// chain connects each node only to the one before and after it: A-B, B-C, but not
// A-C.
func chain(r *runner, f fault) (string, error) {
	var err error
	for i := range f.order {
		if i+2 < len(f.order) {
			err = errors.Join(err, r.split(f.order[i:i+1], f.order[i+2:]))
		}
	}
	return strings.ReplaceAll(r.names(f.order), ",", "-"), err
}

// swizzle disconnects some nodes one after the other. unswizzle reconnects them
// in another order.
func swizzle(r *runner, f fault) (string, error) {
	var errs []error
	victims := f.order[:(len(f.order)+1)/2]
	for _, i := range victims {
		errs = append(errs, r.split([]int{i}, allExcept(f.order, i)))
		r.wait(300 * time.Millisecond)
	}
	return r.names(victims), errors.Join(errs...)
}

func unswizzle(r *runner, f fault) error {
	var errs []error
	victims := append([]int(nil), f.order[:(len(f.order)+1)/2]...)
	rand.New(rand.NewPCG(uint64(f.order[0]), uint64(len(victims)))).Shuffle(len(victims), func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
	for _, i := range victims {
		errs = append(errs, r.rejoin([]int{i}, allExcept(f.order, i)))
		r.wait(300 * time.Millisecond)
	}
	return errors.Join(errors.Join(errs...), r.healNetwork(f.order))
}

func (r *runner) setEach(nodes []int, change func(*chaos.Settings)) (err error) {
	for _, i := range nodes {
		err = errors.Join(err, r.cluster.set(i, change))
	}
	return err
}

func (r *runner) jumpClock(i, seconds int) error {
	return r.cluster.set(i, func(s *chaos.Settings) { s.ClockOffset = time.Duration(seconds) * time.Second })
}

func (r *runner) slowDisks(nodes []int, ms int) error {
	return r.setEach(nodes, func(s *chaos.Settings) { s.SyncDelay = time.Duration(ms) * time.Millisecond })
}
