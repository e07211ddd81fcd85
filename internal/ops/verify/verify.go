package verify

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// The defaults of "flotilla verify".
const (
	DefaultWait     = 10 * time.Minute
	DefaultParallel = 4
)

const (
	// attemptsMax bounds the attempts of a check that misses a replica. The pauses between them add up to about 12
	// seconds, which outlasts an election or a restart.
	attemptsMax = 7
	// A failed attempt counts against attemptsMax once, and once more for each longAttempt that it took, up to three
	// times in all. So a large data set is read at most three times.
	longAttempt = 10 * time.Second
	// damageFindsMax bounds the attempts of a check that keeps finding damage.
	damageFindsMax = 3
	// roundsMax ends a run in a cluster that gets new groups all the time.
	roundsMax = 20
	// pollEvery is how often the progress of repairs is polled.
	pollEvery = 500 * time.Millisecond
	// lossPolls is how many consecutive polls must show that no repair is possible. One is not enough, because replicas
	// also stop briefly for a repair.
	lossPolls = 6
)

// Options say what to check.
type Options struct {
	// Node limits the checks to the files of this node and to the groups with a replica there, unless it is 0.
	Node uint64
	// Group limits the checks to the replicas of this group and their files, unless it is 0.
	Group uint64
	// TrustedNode is the node whose replica of Group wins if no majority agrees, or 0.
	TrustedNode uint64
	// RepairTimeout bounds the total wait for repairs. If it is 0, Run does not wait.
	RepairTimeout time.Duration
	// Parallel is how many nodes or groups are checked at a time. If it is 0, DefaultParallel applies.
	Parallel int
	// Progress may be nil. It is called often, from the goroutine of Run.
	Progress func(Progress)
}

// Phase says what Run is doing.
type Phase string

// The phases repeat if something has to be checked again.
const (
	Reading   Phase = "reading files"
	Comparing Phase = "comparing replicas"
	Waiting   Phase = "waiting for repairs"
)

// Progress says how far a phase has come.
type Progress struct {
	Phase Phase
	// Done and Total count nodes, groups or damaged replicas.
	Done, Total int
	// BytesTotal is an estimate.
	Bytes, BytesTotal int64
	// Copies is the progress of the replicas that the cluster is copying. It is set only in the phase Waiting.
	Copies *report.Progress
}

// run is the state of one call of Run.
type run struct {
	Options
	servers servers
	status  *flotillav1.ClusterStatus
	checks  map[target]*check
	damage  map[damageKey]*Damage
}

// Run checks a cluster through connections to one or more of its nodes. It reports damage in the Result, not as an
// error.
func Run(ctx context.Context, o Options, conns ...grpc.ClientConnInterface) (*Result, error) {
	began := time.Now()
	o.Parallel = cmp.Or(max(0, o.Parallel), DefaultParallel)
	if o.Progress == nil {
		o.Progress = func(Progress) {}
	}
	r := &run{Options: o, servers: servers{conns: conns}, checks: make(map[target]*check), damage: make(map[damageKey]*Damage)}
	if err := r.refresh(ctx); err != nil {
		return nil, err
	}
	if err := r.checkScope(); err != nil {
		return nil, err
	}
	for round := 0; round < roundsMax && len(r.dueChecks()) > 0; round++ {
		if err := r.round(ctx, round); err != nil {
			return nil, err
		}
	}
	result := r.result()
	result.TookMs = time.Since(began).Milliseconds()
	return result, nil
}

func (r *run) checkScope() error {
	if err := protocol.CheckServing(r.status.Level); err != nil {
		return err
	}
	switch {
	case r.Node != 0 && r.node(r.Node) == nil:
		return fmt.Errorf("there is no node %d: see flotilla node list", r.Node)
	case r.Group != 0 && r.group(r.Group) == nil:
		return fmt.Errorf("there is no group %d: see flotilla group list", r.Group)
	case r.Group != 0 && !r.covers(r.Group):
		return fmt.Errorf("node %d has no replica of group %d: see flotilla group list", r.Node, r.Group)
	case r.TrustedNode != 0 && !r.hasReplica(r.TrustedNode, r.Group):
		return fmt.Errorf("node %d has no replica of group %d: see flotilla group list", r.TrustedNode, r.Group)
	case r.TrustedNode != 0 && r.damage[damageKey{target: target{r.TrustedNode, r.Group}}] != nil:
		return fmt.Errorf("the replica of group %d on node %d is damaged, so it cannot replace the others: trust another node", r.Group, r.TrustedNode)
	}
	return nil
}

// isHopeless reports whether a group's damage cannot be repaired. It ignores a dispute that Options.TrustedNode has resolved,
// which the status still shows.
func (r *run) isHopeless(group uint64) bool {
	isResolved := r.TrustedNode != 0 && slices.ContainsFunc(slices.Collect(maps.Values(r.damage)), func(d *Damage) bool { return d.Kind == Different })
	return slices.ContainsFunc(r.status.Verification.GetLosses(), func(l *flotillav1.Loss) bool {
		return l.Group == group && (!l.Disputed || !isResolved)
	})
}

func pauses() backoff.Backoff {
	return backoff.Backoff{First: 250 * time.Millisecond, Max: 4 * time.Second}
}

// round runs the checks that are due, and waits for the repairs of what they find.
func (r *run) round(ctx context.Context, number int) error {
	if number > 0 {
		if err := tick.Sleep(ctx, pauses().Delay(number-1)); err != nil {
			return err
		}
		if err := r.refresh(ctx); err != nil {
			return err
		}
	}
	for _, phase := range []Phase{Reading, Comparing} {
		checks := slices.DeleteFunc(r.dueChecks(), func(c *check) bool { return (c.node == 0) != (phase == Comparing) })
		checks = slices.DeleteFunc(checks, r.skipIfFutile)
		if err := r.runAll(ctx, phase, checks, r.Parallel); err != nil {
			return err
		}
		for _, c := range checks {
			r.judge(c)
		}
	}
	return r.awaitRepairs(ctx)
}

// sortedChecks returns all checks, ascending by group and node.
func (r *run) sortedChecks() []*check {
	return slices.SortedFunc(maps.Values(r.checks), func(a, b *check) int {
		return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(a.node, b.node))
	})
}

// dueChecks returns the checks to run. A check that has found damage is postponed while its group still awaits a
// repair.
func (r *run) dueChecks() []*check {
	marked := r.markedGroups()
	return slices.DeleteFunc(r.sortedChecks(), func(c *check) bool {
		awaitsRepair := marked[c.group] && c.findCount > 0
		return !c.isDue || awaitsRepair
	})
}

// markedGroups returns the groups with a replica that waits for its repair.
func (r *run) markedGroups() map[uint64]bool {
	marked := make(map[uint64]bool)
	for _, d := range r.status.Verification.GetDamaged() {
		marked[d.Group] = true
	}
	return marked
}

// awaitRepairs waits until each damaged replica is repaired or beyond repair, or r.RepairTimeout has passed. It
// subtracts the time that it has waited from r.RepairTimeout.
func (r *run) awaitRepairs(ctx context.Context) error {
	deadline := time.Now().Add(r.RepairTimeout)
	defer func() { r.RepairTimeout = time.Until(deadline) }()
	for damagedMax, hopelessPolls := 0, 0; ; {
		if err := r.refresh(ctx); err != nil {
			return err
		}
		damagedCount := 0
		v := r.status.Verification
		hopelessPolls++
		for _, d := range v.GetDamaged() {
			if !r.coversReplica(d.NodeId, d.Group) {
				continue
			}
			damagedCount++
			if !r.isHopeless(d.Group) {
				hopelessPolls = 0
			}
		}
		if damagedCount == 0 || hopelessPolls >= lossPolls || !time.Now().Before(deadline) {
			return nil
		}
		damagedMax = max(damagedMax, damagedCount)
		r.Progress(Progress{Phase: Waiting, Done: damagedMax - damagedCount, Total: damagedMax, Copies: report.ProgressOf(r.status)})
		if err := tick.Sleep(ctx, min(pollEvery, time.Until(deadline))); err != nil {
			return err
		}
	}
}

// refresh reads the cluster's status, and updates the checks to match. Except on the first call, it retries if no
// server responds.
func (r *run) refresh(ctx context.Context) error {
	s, err := r.servers.status(ctx)
	for attempt := 0; err != nil && r.status != nil && !isRefusal(err) && attempt < attemptsMax; attempt++ {
		if err = tick.Sleep(ctx, pauses().Delay(attempt)); err == nil {
			s, err = r.servers.status(ctx)
		}
	}
	if err != nil {
		return err
	}
	r.status = s
	r.plan()
	r.noteKnownDamage()
	return nil
}
