package goal

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// replaceAfterDefault stands in for the setting replace-after if that cannot be read.
const replaceAfterDefault = 5 * time.Minute

// absences tracks the nodes that do not respond. The status alone does not say how long to wait for them: it has a time
// of replacement only if another node could take their replicas.
type absences struct {
	// since has the time at which the wait first missed each node that is still silent.
	since map[uint64]time.Time
	// replaceAfter is 0 until the setting has been read.
	replaceAfter time.Duration
}

// update notes the silent nodes, and returns the value for Facts.Awaited.
func (a *absences) update(f Facts, now time.Time) (awaited string) {
	// silentFor has what the cluster knows of the length of each silence.
	silentFor := make(map[uint64]time.Duration)
	for _, n := range f.Status.GetNodes() {
		if nowMs := f.Status.GetHealth().GetNowMs(); n.DownSinceMs > 0 && nowMs > 0 {
			silentFor[n.Node.GetId()] = time.Duration(nowMs-n.DownSinceMs) * time.Millisecond
		} else if n.Replicas < 0 {
			silentFor[n.Node.GetId()] = 0
		}
	}
	since := make(map[uint64]time.Time)
	for _, n := range f.Map.GetNodes() {
		length, isSilent := silentFor[n.Id]
		if n.State == "removed" || (!isSilent && n.State != "down") {
			continue
		}
		since[n.Id] = cmp.Or(a.since[n.Id], now)
		limit := cmp.Or(a.replaceAfter, replaceAfterDefault)
		if awaited == "" && max(length, now.Sub(since[n.Id])) < limit {
			awaited = fmt.Sprintf("node %s is down, and may return within %v (replace-after)", n.Name, limit)
		}
	}
	a.since = since
	return cmp.Or(awaited, strings.Join(report.MaintenanceTexts(f.Status), "; "), plannedRepair(f))
}

// plannedRepair says when a repair begins that has yet to. After a large outage, that is long after replace-after.
func plannedRepair(f Facts) string {
	for _, n := range f.Status.GetNodes() {
		if begin := report.RepairBegin(f.Status, n); begin != "" {
			return fmt.Sprintf("node %s is down, and its repair begins at %s", n.Node.GetName(), begin)
		}
	}
	return ""
}
