package partition

import (
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// Stats is what a worker has done since Join. All fields but Owned and Open only grow.
type Stats struct {
	// Owned is how many partitions the worker has in the table, and Open how many of them it serves.
	Owned, Open int
	// MovesIn counts the partitions that the worker has got, and MovesOut those that it has handed over or lost.
	MovesIn, MovesOut uint64
	// Loads counts the successful calls of the function open, and LoadTime adds up their times.
	Loads    uint64
	LoadTime time.Duration
	// LoadErrors counts the attempts to open a partition that have failed or timed out.
	LoadErrors uint64
	// Unsaved counts the partitions that were handed over or lost although their functions of Partition.OnClose had not
	// succeeded.
	Unsaved uint64
	// LeasesLost counts how often the worker has lost its lease, and with it all open partitions.
	LeasesLost uint64
}

// standing tracks how many partitions the set's table assigns to this worker, and whether it lists the worker as ready. It
// logs the changes, and supplies Worker.Stats and Worker.Ready. A view is one version of that table.
type standing struct {
	name   string
	logger *slog.Logger

	// mu guards the fields below.
	mu sync.Mutex
	// seen is the last view.
	seen *view
	// owned is sorted.
	owned []int
	// health is the last one other than plan.Starting. So a worker stays ready when it gets a new lease.
	health plan.Health
	// stats has the fields that the table decides, and LeasesLost.
	stats Stats
}

func (s *standing) update(v *view, lease uint64) {
	for _, log := range s.apply(v, lease) {
		log()
	}
}

// apply returns what to log, because a logger is the application's code and must not run under the lock.
func (s *standing) apply(v *view, lease uint64) (logs []func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v == s.seen {
		return nil
	}
	if v.WishesErr != nil && (s.seen == nil || s.seen.WishesVersion != v.WishesVersion) {
		logs = append(logs, func() { s.logger.Warn("ignoring the operator's drains and pins", "error", v.WishesErr) })
	}
	s.seen = v
	e := v.entryNamed(s.name)
	if s.stats.MovesIn == 0 && e.Lease != lease {
		// The entry is that of an earlier process.
		return logs
	}
	owned := slices.Sorted(slices.Values(e.Partitions))
	if gained, lost := countMissing(owned, s.owned), countMissing(s.owned, owned); gained+lost > 0 {
		s.owned, s.stats.Owned = owned, len(owned)
		s.stats.MovesIn += gained
		s.stats.MovesOut += lost
		logs = append(logs, func() { s.logger.Info("partitions have moved", "in", gained, "out", lost, "owned", len(owned)) })
	}
	if e.Lease != lease || e.Health == plan.Starting || e.Health == s.health {
		return logs
	}
	if s.health = e.Health; e.Health == plan.Ready {
		return append(logs, func() { s.logger.Info("the worker is ready") })
	}
	return append(logs, func() { s.logger.Warn("the worker is not ready, because it cannot open any partition") })
}

// countMissing counts the elements of a that are not in b, which must be sorted.
func countMissing(a, b []int) (n uint64) {
	for _, id := range a {
		if _, found := slices.BinarySearch(b, id); !found {
			n++
		}
	}
	return n
}

func (s *standing) noteLostLease() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stats.LeasesLost++
}

func (s *standing) snapshot() (plan.Health, Stats) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.health, s.stats
}

// entryNamed returns the entry with a name, or the zero entry.
func (v *view) entryNamed(name string) plan.Entry {
	if i := slices.IndexFunc(v.Table.Workers, func(e plan.Entry) bool { return e.Name == name }); i >= 0 {
		return v.Table.Workers[i]
	}
	return plan.Entry{}
}
