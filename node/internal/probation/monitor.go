package probation

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// DamageEpisode is the time within which all damage counts as one failure. One bad block can mark many replicas.
	DamageEpisode = time.Minute
	// FaultEvery is how often a fault that the node cannot repair counts as a failure. That keeps the node on
	// probation, so that its replicas move to other nodes once the time in the setting replace-after has passed.
	FaultEvery = 5 * time.Minute
)

// Files is the part of filecheck.Checker that a Monitor uses.
type Files interface {
	Check(ctx context.Context, group raft.GroupID, progress func(done, total int64)) (filecheck.Pass, error)
	LastPass() filecheck.Pass
	Problems() []filecheck.Problem
}

// Monitor watches a running node for failures, and follows up on a disk error of an earlier run.
type Monitor struct {
	Failures *Failures
	Files    Files
	// Damaged signals that damage was found and has not been counted as a failure yet.
	Damaged <-chan struct{}
	// HasLostVotes reports whether the log has lost entries and votes.
	HasLostVotes func() bool
	Logger       *slog.Logger
}

// CountFaults records damage and lasting faults as failures, until ctx ends.
func (m *Monitor) CountFaults(ctx context.Context) {
	ticker := tick.New(FaultEvery)
	defer ticker.Stop()
	var damagedAt time.Time
	lastFault := m.lastingFault()
	for {
		select {
		case <-m.Damaged:
			if time.Since(damagedAt) >= DamageEpisode {
				damagedAt = time.Now()
				m.Failures.add(failure{Cause: "damaged data"})
			}
		case <-ticker.C:
			ticker.ScheduleNext()
			fault := m.lastingFault()
			if fault != "" && lastFault != "" {
				m.Failures.add(failure{Cause: fault, Severe: true})
			}
			lastFault = fault
		case <-ctx.Done():
			return
		}
	}
}

// lastingFault describes damage that the node cannot repair, or returns "".
func (m *Monitor) lastingFault() string {
	switch {
	case m.HasLostVotes():
		return "lost votes"
	case slices.ContainsFunc(m.Files.Problems(), func(p filecheck.Problem) bool { return p.IsDamage }):
		return "a damaged file that it cannot repair"
	}
	return ""
}
