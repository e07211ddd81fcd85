package backupcmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/rights"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearwire"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// sameMistakeMax is how far apart clears may be that probably belong to one mistake. For example, a client library sends
// FLUSHALL to all nodes, and each node records its own time.
const sameMistakeMax = time.Minute

// checkEarlierClears guards against restoring a time at which the wanted keys were already deleted. It looks in the
// cluster's events for a clear (a range deletion, such as FLUSHALL) of selected keys before that time, p.Cut. Only the
// cluster that made the backup has these events.
//
// lastBackup is not nil if the time is the default, the end of the archive (the log of writes after that backup). Any clear
// since the backup then fails the restore, because it is probably what the operator wants to undo. A time that the operator
// has chosen gets only a warning.
func checkEarlierClears(c *cobra.Command, operator *admin.Client, cluster backup.Cluster, p *backup.Plan, lastBackup *backup.Record,
	r *backup.LiveRestore) error {
	m, err := cluster.Map(c.Context())
	if err != nil || m.ClusterID != p.ClusterID {
		return err
	}
	response, err := admin.Call(rights.Optional(c.Context()), operator, flotillav1.ClusterClient.ListEvents, new(flotillav1.ListEventsRequest))
	cut := time.UnixMilli(p.Cut)
	switch {
	case err != nil && lastBackup != nil:
		return fmt.Errorf("nothing was restored: pass --at or --backup, because it is unknown whether the archive ends after a clear: %w", err)
	case err != nil:
		// A restore needs no right to list events.
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: cannot check whether keys were cleared just before the time that is restored: %v\n", err)
	case lastBackup != nil:
		if e := firstClearBetween(response.Events, lastBackup.Time(), cut, &r.Keys); e != nil {
			return fmt.Errorf("nothing was restored: the archive ends after a clear (event %d, %s: %s), so choose a time. "+
				"To undo the clear, pass --at %s", e.Id, e.Subject, report.ReasonText(e), e.Time)
		}
	default:
		e := firstClearBetween(response.Events, cut.Add(-sameMistakeMax), cut, &r.Keys)
		if e == nil {
			return nil
		}
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: a clear began before the time that is restored (event %d, %s: %s), so its keys may not return. "+
			"To undo it too, use --at %s, or an earlier backup\n", e.Id, e.Subject, report.ReasonText(e), e.Time)
		if !r.DryRun {
			return cli.Confirm(c, "The restore may lack the keys of that clear.")
		}
	}
	return nil
}

// firstClearBetween returns the earliest clear of selected keys that began before cut, and had a request at the time since
// or later. It returns nil if there is none.
func firstClearBetween(events []*flotillav1.Event, since, cut time.Time, keys *backup.KeySelection) *flotillav1.Event {
	cli.SortClears(events)
	for _, e := range events {
		began, err := time.Parse(time.RFC3339, e.Time)
		if err != nil || e.Cleared == nil || !began.Before(cut) {
			continue
		}
		last, err := time.Parse(time.RFC3339, e.LastRequest)
		if err != nil {
			last = began
		}
		if !last.Before(since) && keys.MayOverlap(clearwire.DecodeRange(e.Cleared)) {
			return e
		}
	}
	return nil
}
