package backupcmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearwire"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/rights"
)

// sameMistakeMax is how far apart clears may be that probably belong to one mistake. For example, a client library sends
// FLUSHALL to all nodes, and each node records its own time.
const sameMistakeMax = time.Minute

// warnOfEarlierClear warns if the cluster had begun to clear some of the selected keys shortly before the moment that is
// restored. A restore needs no right to list events, so it continues if that fails.
func warnOfEarlierClear(c *cobra.Command, operator *admin.Client, cluster backup.Cluster, p *backup.Plan, keys *backup.KeySelection) error {
	m, err := cluster.Map(c.Context())
	if err != nil || m.ClusterID != p.ClusterID {
		return err
	}
	response, err := admin.Call(rights.Optional(c.Context()), operator, flotillav1.ClusterClient.ListEvents, new(flotillav1.ListEventsRequest))
	if err != nil {
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: cannot check whether keys were cleared just before the time that is restored: %v\n", err)
		return nil
	}
	if e := firstClearBefore(response.Events, time.UnixMilli(p.Cut), keys); e != nil {
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: a clear began before the time that is restored (event %d, %s: %s), so its keys may not return. "+
			"To undo it too, use --at %s, or an earlier backup\n", e.Id, e.Subject, report.ReasonText(e), e.Time)
	}
	return nil
}

// firstClearBefore returns the earliest clear of selected keys that began before cut, and had a request in the
// sameMistakeMax before it or later. It returns nil if there is none.
func firstClearBefore(events []*flotillav1.Event, cut time.Time, keys *backup.KeySelection) *flotillav1.Event {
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
		if cut.Sub(last) <= sameMistakeMax && keys.MayOverlap(clearwire.DecodeRange(e.Cleared)) {
			return e
		}
	}
	return nil
}
