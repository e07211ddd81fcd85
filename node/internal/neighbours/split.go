package neighbours

import (
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// splitGrace is how long gossip may take to find the other nodes after a start or a partition.
const splitGrace = 30 * time.Second

// splitWatch remembers since when this node's gossip has been apart from that of most nodes.
type splitWatch struct {
	mu sync.Mutex
	// since is zero if there was no split at the last look.
	since time.Time
}

// observe returns how long a split has lasted.
func (w *splitWatch) observe(isSplit bool, now time.Time) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !isSplit {
		w.since = time.Time{}
		return 0
	}
	if w.since.IsZero() {
		w.since = now
	}
	return now.Sub(w.since)
}

// SplitWarnings warns if gossip joins this node with no majority of the running nodes, although a missing one answers
// pings. The usual cause is another gossip key. Only that effect is observed, so nothing about a key leaves its node.
// It is called for each report of the node.
func (g *Neighbours) SplitWarnings(self raft.NodeID, answersPings func(raft.NodeID) bool) []string {
	m := g.CurrentMap()
	if m == nil {
		return nil
	}
	reached, missing, anyAnswers := 0, 0, false
	for _, n := range m.Nodes {
		switch {
		case n.ID == self, n.State == shardmap.NodeDown, n.State == shardmap.NodeRemoved:
		case g.Knows(n.ID):
			reached++
		default:
			missing++
			anyAnswers = anyAnswers || answersPings(n.ID)
		}
	}
	if g.split.observe(anyAnswers && missing > reached, time.Now()) < splitGrace {
		return nil
	}
	return []string{fmt.Sprintf("its gossip reaches only %d of %d other nodes, so it learns of changes slowly: "+
		"start all nodes with the same --gossip-key-file, and allow TCP and UDP between their gossip ports", reached, reached+missing)}
}
