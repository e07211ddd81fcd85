package report

import (
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// txnWaitProblemAfter is how long a transaction must have waited to be a problem. It exceeds the second or two that a
// group needs to replace a dead leader.
const txnWaitProblemAfter = 5 * time.Second

// LongestTxnWait is how long the oldest of the transactions has waited.
func LongestTxnWait(w *flotillav1.TxnWait) time.Duration {
	return time.Duration(w.LongestMs) * time.Millisecond
}

// IsTxnProblem reports whether transactions have waited for too long.
func IsTxnProblem(w *flotillav1.TxnWait) bool { return LongestTxnWait(w) >= txnWaitProblemAfter }

// TxnWaitText describes transactions that wait for another group. If that group has a leader and the wait is a
// problem, it names the log to read.
func TxnWaitText(s *flotillav1.ClusterStatus, w *flotillav1.TxnWait) string {
	text := fmt.Sprintf("transactions waiting in group %d for group %d to decide: %d (longest %v, %s locked)",
		w.Group, w.ForGroup, w.Count, LongestTxnWait(w).Truncate(time.Second), phrase.Count(w.Keys, "key"))
	if w.Decided {
		text = fmt.Sprintf("transactions waiting in group %d for group %d to apply them: %d (longest %v)",
			w.Group, w.ForGroup, w.Count, LongestTxnWait(w).Truncate(time.Second))
	}
	for _, g := range s.Groups {
		if g.Id == w.ForGroup && g.LeaderNode != 0 && IsTxnProblem(w) {
			return fmt.Sprintf("%s; see the log of %s, which leads group %d", text, NodeText(s, g.LeaderNode), g.Id)
		}
	}
	// The wait is short, or ends when the other group has a leader again.
	return text
}
