package importer

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// evictions counts the keys that a Redis master has evicted. The import stops at unexpected evictions, because replicating
// them would delete the last copy of those keys. The counts are stored in the position, the import's progress key, because
// the master's own counter starts again after a restart, a failover or CONFIG RESETSTAT.
type evictions struct {
	// Server is the run_id of the master when it was last asked. It is empty in positions of release 0.4.0.
	Server string `json:"server,omitempty"`
	// Counter is the evicted_keys of that server.
	Counter int64 `json:"counter,omitempty"`
	// BeforeImport and DuringImport count the keys that were evicted before the import began, and since then.
	BeforeImport int64 `json:"before,omitempty"`
	DuringImport int64 `json:"during,omitempty"`
	// IsCache is true if the master was a cache when the import began; see master.isCache.
	IsCache bool `json:"cache,omitempty"`
	// IsLossAccepted is true if the import has run with Options.AcceptLoss.
	IsLossAccepted bool `json:"accepted,omitempty"`
}

func (m *master) evictedKeys() int64 { return m.info.Int("evicted_keys") }

// countEvictions adds the keys that a master has evicted since it was last asked.
func (im *Import) countEvictions(e evictions, m *master) evictions {
	switch {
	case e.Server == "":
		e.BeforeImport = m.evictedKeys()
		e.IsCache = m.isCache()
	case e.Server == m.runID() && m.evictedKeys() >= e.Counter:
		e.DuringImport += m.evictedKeys() - e.Counter
	default:
		e.DuringImport += m.evictedKeys()
	}
	e.Server = m.runID()
	e.Counter = m.evictedKeys()
	e.IsLossAccepted = e.IsLossAccepted || im.options.AcceptLoss
	return e
}

// evictedError means that a master has evicted keys unexpectedly. The cluster may have the only copy of them.
type evictedError struct{ error }

// check returns an evictedError if the master has evicted keys during the import, and was not expected to.
func (e evictions) check(m *master) error {
	if e.DuringImport == 0 || e.IsLossAccepted {
		return nil
	}
	if e.IsCache && m.hasSmallBacklog() {
		return nil
	}
	advice := "raise its maxmemory"
	if !m.hasSmallBacklog() {
		advice += ", or run " + setBacklogCommand(m.safeBacklog()) + " there"
	}
	return evictedError{fmt.Errorf("%s has evicted %d of its keys during the import (to stop that, %s)",
		m.server.Addr, e.DuringImport, advice)}
}

// evictionTimeout limits how long the applier waits for the master's counter. This wait and one transaction together
// must take less than quietTime.
const evictionTimeout = 3 * time.Second

// evictionGuard keeps an applier from deleting keys that the master has evicted unexpectedly. In the stream an eviction
// looks like any other DEL or UNLINK, so the guard reads the master's counter before one of these is applied.
type evictionGuard struct {
	*stream
	evictionCounts evictions
	// master is nil while the guard has no connection.
	master *master
	// checkedOffset is the offset up to which the stream had arrived when the master was last asked.
	checkedOffset int64
}

// admit returns an evictedError if the steps may contain unexpected evictions. If the master does not answer, it admits
// all commands that have arrived, because they may be the only copy of the last writes.
func (g *evictionGuard) admit(ctx context.Context, steps []step) error {
	if !slices.ContainsFunc(steps, func(s step) bool { return s.deletes && s.end.Offset > g.checkedOffset }) {
		return nil
	}
	_, start := g.masterAndStart()
	g.checkedOffset = start.Offset + g.spool.size()
	return g.check(ctx)
}

// check returns an evictedError if the master answers, and has evicted keys unexpectedly.
func (g *evictionGuard) check(ctx context.Context) error {
	if !g.refresh(ctx) {
		return nil
	}
	g.evictionCounts = g.im.countEvictions(g.evictionCounts, g.master)
	return g.evictionCounts.check(g.master)
}

// refresh reads the state of the current master, and reports whether it succeeded.
func (g *evictionGuard) refresh(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, evictionTimeout)
	defer cancel()
	server, start := g.masterAndStart()
	if g.master != nil && g.master.refresh(ctx) == nil && g.master.isMasterOf(start.ID) {
		return true
	}
	g.close()
	// If the master is gone, stream.receive reports that.
	g.master, _ = dialServer(ctx, server)
	// Ignore a server that has restarted without its data. If the position recorded its run ID, it would later be
	// mistaken for a server that still has the keys.
	return g.master != nil && (g.master.hasHistory(start.ID) || g.master.runID() == g.evictionCounts.Server)
}

func (g *evictionGuard) close() {
	if g.master != nil {
		g.master.conn.Close()
	}
}

// checkEvictions fails if masters have evicted keys unexpectedly. It updates the counts in their positions.
func (im *Import) checkEvictions(masters []*master, positions []position) error {
	for _, m := range masters {
		e := &positions[m.index].Evictions
		*e = im.countEvictions(*e, m)
		if err := e.check(m); err != nil {
			return err
		}
	}
	return nil
}

// reportEvictions warns of all keys that the source has evicted, expectedly or not.
func (im *Import) reportEvictions(positions []position) {
	var before, during int64
	for _, p := range positions {
		before += p.Evictions.BeforeImport
		during += p.Evictions.DuringImport
	}
	if before+during > 0 {
		im.warnOfLoss(fmt.Errorf("the source has evicted keys, which the cluster may lack too: "+
			"%d before the import, and %d during it", before, during))
	}
}
