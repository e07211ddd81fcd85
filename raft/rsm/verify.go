package rsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

const (
	// checkFilesEvery is the period within which a host reads all of its files once.
	checkFilesEvery = 7 * 24 * time.Hour
	// compareEvery is the time between two comparisons of a group whose members keep running.
	compareEvery = 24 * time.Hour
	// compareAgainAfter replaces compareEvery if not all live replicas were found equal.
	compareAgainAfter = time.Minute
	// comparePoll is how often a host looks for comparisons that are due.
	comparePoll = 10 * time.Second
	// comparePauseFactor lengthens compareAgainAfter by a multiple of the time that the comparison took.
	comparePauseFactor = 10
	// compareBytesPerSecond limits what the comparisons of one leader read at each replica.
	compareBytesPerSecond = 8 << 20
)

// checkFiles reads the files in the background until the host ends. The stores start the repair of what is damaged.
func (h *Host) checkFiles() {
	o, s := &h.options, &h.stores
	checker := filecheck.New(filecheck.Options{
		FS: o.fs, Path: o.fs.PathJoin(o.Dir, datadir.CheckedFile), Logger: o.Logger,
		List:      datadir.FileLister(s.log, s.states),
		Alarm:     s.logDamaged,
		OnProblem: func(filecheck.Problem, bool) {}, // The checker logs it.
	})
	checker.SetPeriod(cmp.Or(o.checkFilesEvery, checkFilesEvery))
	checker.Run(h.lifetime.ctx)
}

// pass is one comparison of all keys of a group, at its leader.
type pass struct {
	// boots holds the boot numbers of the members that were live when the pass began. A restarted member may run a
	// different ApplyFunc.
	boots     map[raft.ReplicaID]uint64
	startedAt time.Time
	// nextKey is the key at which the pass continues.
	nextKey []byte
	// due is when the next pass begins at the latest. It is zero until this one has ended.
	due time.Time
	// unequal is true if a live replica was not found equal. The field disputed is true if replicas differed and no
	// majority agreed.
	unequal, disputed bool
}

// compareReplicas compares the groups that this node leads, until the host ends. It compares one range of each group in
// turn, so that a large group does not hold up the others.
func (h *Host) compareReplicas() {
	ctx := h.lifetime.ctx
	var passes map[raft.GroupID]*pass
	for tick.Sleep(ctx, comparePoll) == nil {
		passes = h.planPasses(passes)
		pending := slices.Sorted(maps.Keys(passes))
		for start := time.Now(); len(pending) > 0 && time.Since(start) < compareAgainAfter; {
			pending = slices.DeleteFunc(pending, func(id raft.GroupID) bool { return !h.compareStep(id, passes[id]) })
		}
	}
}

// planPasses returns the latest pass of each group that this node leads, after beginning those that are due.
func (h *Host) planPasses(previous map[raft.GroupID]*pass) map[raft.GroupID]*pass {
	passes := make(map[raft.GroupID]*pass)
	for _, s := range h.raft.Statuses() {
		if g, isOpen := h.find(s.Key.Group); !isOpen || s.Role != raft.Leader || g.checkNotFenced(s.Key.Replica) != nil {
			continue
		}
		p := previous[s.Key.Group]
		boots := make(map[raft.ReplicaID]uint64)
		for _, m := range s.Members {
			if m.Alive {
				boots[m.Replica], _ = h.transport.Boot(m.Node)
			}
		}
		if len(boots) < 2 {
			h.setDisputed(s.Key.Group, false)
			continue
		}
		isDue := p != nil && !p.due.IsZero() && (time.Now().After(p.due) || p.lacksProcess(boots))
		if p == nil || isDue {
			p = &pass{boots: boots, startedAt: time.Now()}
		}
		passes[s.Key.Group] = p
	}
	return passes
}

// lacksProcess reports whether any of the given processes, identified by their boot numbers, was not part of this pass.
func (p *pass) lacksProcess(boots map[raft.ReplicaID]uint64) bool {
	for replica, boot := range boots {
		if p.boots[replica] != boot {
			return true
		}
	}
	return false
}

// compareStep compares the next range of a group, and then pauses to limit the rate. It returns true if another step can follow at once.
func (h *Host) compareStep(id raft.GroupID, p *pass) (canContinue bool) {
	if !p.due.IsZero() || h.Err() != nil {
		return false
	}
	c, err := h.raft.Compare(h.lifetime.ctx, id, p.nextKey)
	if err != nil {
		// The next round retries.
		return false
	}
	for _, v := range c.Replicas {
		if v.Finding != multiraft.Equal && p.boots[v.Member.Replica] != 0 {
			p.unequal = true
		}
		p.disputed = p.disputed || v.Finding == multiraft.Disputed
	}
	p.nextKey = c.Next
	if p.nextKey == nil {
		pause := compareEvery
		if p.unequal {
			pause = min(pause, compareAgainAfter+comparePauseFactor*time.Since(p.startedAt))
		}
		p.due = time.Now().Add(pause)
		h.setDisputed(id, p.disputed)
	}
	pause := time.Duration(c.Bytes) * time.Second / compareBytesPerSecond
	return tick.Sleep(h.lifetime.ctx, pause) == nil && p.nextKey != nil
}

func (h *Host) setDisputed(id raft.GroupID, disputed bool) {
	if g, ok := h.find(id); ok {
		g.health.disputed.Store(disputed)
	}
}

// replicasDiffer is multiraft.Options.OnDifference. It logs the first key that differs, because the repair destroys the
// evidence.
func (h *Host) replicasDiffer(id raft.GroupID, c multiraft.Comparison) {
	for _, v := range c.Replicas {
		if v.Finding == multiraft.Disputed {
			h.setDisputed(id, true)
		} else if v.Finding != multiraft.Different {
			continue
		}
		h.options.Logger.Error("replicas differ: the ApplyFunc is not deterministic, or not the same at all nodes",
			"group", id, "member", v.Member.Node, "finding", v.Finding.String(), "first", firstDifference(v))
	}
}

func firstDifference(v multiraft.Verdict) string {
	if len(v.Differences) == 0 {
		return ""
	}
	if key := v.Differences[0].Key; len(key) > 0 && key[0] == dataPrefix {
		return fmt.Sprintf("key %.100q", key[1:])
	}
	return "the result or the error of a command"
}
