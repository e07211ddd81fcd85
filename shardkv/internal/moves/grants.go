package moves

import (
	"maps"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// grantTime is how long a move keeps its share after a request. Its response has usually left the node long before.
const grantTime = 5 * responseTimeMax

// Grants divides what a source may send at once among the moves that ask for it. A move that waits takes no share.
type Grants struct {
	// askedAt holds when each move last sent a request with a credit.
	askedAt map[uint64]time.Time
}

// Grant returns the request's credit, but at most an equal share of totalBytes.
func (g *Grants) Grant(now time.Time, q *flotillav1.PullRequest, totalBytes int) int {
	if g.askedAt == nil {
		g.askedAt = make(map[uint64]time.Time)
	}
	maps.DeleteFunc(g.askedAt, func(_ uint64, at time.Time) bool { return now.Sub(at) > grantTime })
	g.askedAt[q.GetMigration()] = now
	return int(min(int64(q.GetCreditBytes()), int64(totalBytes/len(g.askedAt))))
}
