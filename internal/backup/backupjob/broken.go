package backupjob

import (
	"fmt"
	"io"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

const retentionSuspendedText = "Large values in the cluster lack a part, so --keep deletes nothing for now: see flotilla status"

// reportsBrokenValues reports whether a cluster knows of values that lack a page. Outdated backups may then have their
// only whole copies. s may be nil.
func reportsBrokenValues(s *flotillav1.ClusterStatus) bool {
	return len(s.GetVerification().GetBroken()) > 0
}

// PrintBrokenKeys prints a line for each stored name of a large value that lacks a part.
func PrintBrokenKeys(out io.Writer, names [][]byte) {
	for _, name := range names {
		fmt.Fprintln(out, report.BrokenKeyOf(name))
	}
}
