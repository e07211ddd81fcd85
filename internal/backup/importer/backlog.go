package importer

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
)

// A master counts its replication backlog against maxmemory. It creates the backlog when the first replica connects,
// and then fills it with each write. So an import can make its source evict keys, or refuse writes.

const (
	// backlogAdvised is the largest backlog that a message suggests. It holds about two million small writes.
	backlogAdvised = 256 << 20
	// backlogDefault is the size of the backlog that Redis has by default.
	backlogDefault = 1 << 20
	// backlogMin is the size of the smallest backlog that Redis allows.
	backlogMin = 16 << 10
	// A backlog counts as small if it takes at most 1/backlogShare of maxmemory, or at most backlogDefault.
	backlogShare = 10
)

func (m *master) backlogBytes() int64 { return m.info.Int("repl_backlog_size") }

func (m *master) maxMemory() int64 { return m.info.Int("maxmemory") }

// backlogRoom returns how much of maxmemory is left for the backlog, including the memory that the backlog already
// takes.
func (m *master) backlogRoom() int64 {
	used := m.info.Int("used_memory") - m.info.Int("mem_not_counted_for_evict")
	return max(0, m.maxMemory()-used) + m.info.Int("mem_replication_backlog")
}

func (m *master) mayEvict() bool {
	return m.maxMemory() > 0 && m.info["maxmemory_policy"] != "noeviction"
}

func (m *master) hasSmallBacklog() bool {
	return m.maxMemory() == 0 || m.backlogBytes() <= max(backlogDefault, m.maxMemory()/backlogShare)
}

// isCache reports whether the master seems to evict keys on purpose: it has evicted some, and its backlog is too small
// to be the cause.
func (m *master) isCache() bool { return m.mayEvict() && m.evictedKeys() > 0 && m.hasSmallBacklog() }

// safeBacklog returns the largest backlog to suggest. It leaves half of the free memory for new keys.
func (m *master) safeBacklog() int64 {
	if m.maxMemory() == 0 {
		return backlogAdvised
	}
	return max(backlogMin, min(backlogAdvised, m.backlogRoom()/2, m.maxMemory()/backlogShare))
}

func setBacklogCommand(bytes int64) string {
	if bytes < 1<<20 {
		return fmt.Sprintf("CONFIG SET repl-backlog-size %dkb", bytes>>10)
	}
	return fmt.Sprintf("CONFIG SET repl-backlog-size %dmb", bytes>>20)
}

// hasRoomForBacklog reports whether the backlog could safely grow to at least twice its current size.
func (m *master) hasRoomForBacklog() bool { return m.safeBacklog()/2 >= m.backlogBytes() }

// backlogAdvice says how to get a larger backlog without losing keys.
func (m *master) backlogAdvice() string {
	switch {
	case m.hasRoomForBacklog():
		return "run " + setBacklogCommand(m.safeBacklog()) + " there, if its machine has that much memory to spare"
	case m.maxMemory() == 0:
		return "raise repl-backlog-size there, if its machine has memory to spare"
	}
	return "first raise maxmemory there, and then repl-backlog-size by the same amount"
}

// checkBacklog fails if the master will reach maxmemory while its backlog fills, unless it is a cache.
func (m *master) checkBacklog() error {
	if m.maxMemory() == 0 || m.backlogBytes() <= m.backlogRoom() || m.isCache() {
		return nil
	}
	effect, advice := "refuse writes", "Raise maxmemory there"
	if m.mayEvict() {
		effect = "evict keys"
	}
	if m.safeBacklog() <= m.backlogRoom() {
		advice += ", or run " + setBacklogCommand(m.safeBacklog())
	}
	return fmt.Errorf("%s will %s as its backlog fills: repl-backlog-size is %s, and its maxmemory of %s leaves "+
		"only %s for that. %s", m.server.Addr, effect, bytesize.Text(m.backlogBytes()), bytesize.Text(m.maxMemory()),
		bytesize.Text(m.backlogRoom()), advice)
}
