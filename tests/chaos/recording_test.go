//go:build chaos

package chaos

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// recording holds what has happened in each second of an unattended run. Any goroutine may add to it. Read its fields
// only after all of them have stopped.
type recording struct {
	began time.Time
	// groups lists the IDs of all groups, including the config group.
	groups []uint64

	// mu guards the fields below.
	mu      sync.Mutex
	seconds []second
	marks   []mark
}

// second is one second of a run.
type second struct {
	// operations counts the successful operations of the checked clients.
	operations map[port]int
	// served has the groups that have completed a probe in this second.
	served map[uint64]bool
	// residentBytes is the resident memory of the largest node.
	residentBytes int64
	// cpuPressure is the share of the time in which some task on the machine has waited for a processor.
	cpuPressure float64
	// damagedReplicas is the number of replicas that the cluster's status has reported as damaged.
	damagedReplicas int
}

// mark is a fault, or another event that the picture shows.
type mark struct {
	kind       string
	at, length time.Duration
	label      string
}

func newRecording(duration time.Duration, groups []uint64) *recording {
	r := &recording{began: time.Now(), groups: groups, seconds: make([]second, duration/time.Second)}
	for i := range r.seconds {
		r.seconds[i] = second{operations: make(map[port]int), served: make(map[uint64]bool)}
	}
	return r
}

// now returns the time since the beginning of the run.
func (r *recording) now() time.Duration { return time.Since(r.began) }

// update changes the current second. It does nothing after the end of the run.
func (r *recording) update(change func(*second)) {
	now := r.now()
	r.updateSpan(now, now, func(s *second, _ time.Duration) { change(s) })
}

// updateSpan changes each second of the run that overlaps a span of time.
func (r *recording) updateSpan(from, to time.Duration, change func(s *second, overlap time.Duration)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for at := from.Truncate(time.Second); at <= to && int(at/time.Second) < len(r.seconds); at += time.Second {
		change(&r.seconds[at/time.Second], min(to, at+time.Second)-max(from, at))
	}
}

func (r *recording) mark(kind string, at, length time.Duration, label string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.marks = append(r.marks, mark{kind, at, length, label})
}

// outage is a run of consecutive seconds in each of which some group did not serve.
type outage struct {
	from, seconds int
	groups        []uint64
}

// outages returns all outages in the order of their times.
func (r *recording) outages() (all []outage) {
	for i, s := range r.seconds {
		silent := slices.DeleteFunc(slices.Clone(r.groups), func(g uint64) bool { return s.served[g] })
		if len(silent) == 0 {
			continue
		}
		if len(all) == 0 || all[len(all)-1].from+all[len(all)-1].seconds < i {
			all = append(all, outage{from: i})
		}
		last := &all[len(all)-1]
		last.seconds++
		last.groups = slices.Compact(slices.Sorted(slices.Values(append(last.groups, silent...))))
	}
	return all
}

// servedText says in how many seconds all groups served.
func (r *recording) servedText() string {
	served, longest := len(r.seconds), 0
	for _, o := range r.outages() {
		served -= o.seconds
		longest = max(longest, o.seconds)
	}
	return fmt.Sprintf("all groups served in %d of %d seconds (%.2f %%); the longest gap was %d s",
		served, len(r.seconds), 100*float64(served)/float64(len(r.seconds)), longest)
}

// cpuWaitTotal returns for how long some task on the machine has waited for a processor since it booted. It returns 0
// if the kernel does not say.
func cpuWaitTotal() time.Duration {
	pressure, _ := os.ReadFile("/proc/pressure/cpu")
	_, rest, _ := strings.Cut(string(pressure), "total=")
	var microseconds int64
	fmt.Sscan(rest, &microseconds)
	return time.Duration(microseconds) * time.Microsecond
}

func TestOutages(t *testing.T) {
	r := newRecording(5*time.Second, []uint64{1, 2})
	for i, served := range [][]uint64{{1, 2}, {1}, {2}, {1, 2}, {1}} {
		for _, g := range served {
			r.seconds[i].served[g] = true
		}
	}
	if got, want := fmt.Sprint(r.outages()), "[{1 2 [1 2]} {4 1 [2]}]"; got != want {
		t.Errorf("the outages are %s, want %s", got, want)
	}
	if got, want := r.servedText(), "all groups served in 2 of 5 seconds (40.00 %); the longest gap was 2 s"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
