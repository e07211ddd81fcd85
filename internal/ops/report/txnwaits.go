package report

import (
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// txnWaitProblem is how long a transaction must have waited to be a problem. If a leader
// dies, it takes a second or two until its group has another one.
const txnWaitProblem = 5 * time.Second

// TxnWaited is how long the oldest of the transactions has waited.
func TxnWaited(w *flotillav1.TxnWait) time.Duration {
	return time.Duration(w.LongestMs) * time.Millisecond
}

// IsTxnProblem reports whether transactions have waited for too long.
func IsTxnProblem(w *flotillav1.TxnWait) bool { return TxnWaited(w) >= txnWaitProblem }

// TxnWaitText says which transactions wait for whom. If that group has no leader, the status also says
// what to do about that.
func TxnWaitText(s *flotillav1.ClusterStatus, w *flotillav1.TxnWait) string {
	text := fmt.Sprintf("transactions waiting in group %d for group %d to decide: %d (longest %v, %s locked)",
		w.Group, w.ForGroup, w.Count, TxnWaited(w).Truncate(time.Second), Counted(int(w.Keys), "key"))
	if w.Decided {
		text = fmt.Sprintf("transactions waiting in group %d for group %d to apply them: %d (longest %v)",
			w.Group, w.ForGroup, w.Count, TxnWaited(w).Truncate(time.Second))
	}
	for _, g := range s.Groups {
		if g.Id == w.ForGroup && g.LeaderNode != 0 && IsTxnProblem(w) {
			return fmt.Sprintf("%s; see the log of %s, which leads group %d", text, NodeText(s, g.LeaderNode), g.Id)
		}
	}
	return text // it ends by itself when that group has a leader
}
