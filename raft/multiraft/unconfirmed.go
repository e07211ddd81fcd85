package multiraft

import (
	"log/slog"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// unconfirmedMark stores and clears a replica's "unconfirmed" mark. Package repair says what the mark is for.
type unconfirmedMark struct {
	state *statestore.Replica
	group raft.GroupID
	log   *slog.Logger

	// mu guards confirmation.
	mu           sync.Mutex
	confirmation repair.Confirmation
}

// noteUnconfirmedCopy must be called before data is copied without confirmation. The action is repair.CopyUnconfirmed
// or repair.CopyUnmarked.
func (r *replica) noteUnconfirmedCopy(action repair.Action) {
	r.worker.h.stats.unconfirmedCopies.Add(1)
	if action == repair.CopyUnconfirmed {
		r.unconfirmed.set()
	}
}

func (m *unconfirmedMark) set() {
	m.mu.Lock()
	m.confirmation = repair.Confirmation{}
	m.mu.Unlock()
	// Continue after an error, because the group may need the copy even if this disk is full.
	if err := m.state.SetUnconfirmed(true); err != nil {
		m.log.Warn("could not record that a copy is unconfirmed", "group", m.group, "err", err)
	}
}

// noteUnanimous is called if all voters have the same records in [lo, hi). It clears the mark once that is known of all
// keys.
func (m *unconfirmedMark) noteUnanimous(lo, hi []byte) error {
	if !m.state.Unconfirmed() {
		return nil
	}
	m.mu.Lock()
	isComplete := m.confirmation.Extend(lo, hi)
	m.mu.Unlock()
	if !isComplete {
		return nil
	}
	return m.state.SetUnconfirmed(false)
}
