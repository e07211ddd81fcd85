package node

import (
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// scrubEvery is how long the node takes to read all its data once. For 100 GiB that is 175 KiB/s.
const scrubEvery = 7 * 24 * time.Hour

// replicaDamaged is the state store's callback when it has marked a replica. A replica that starts later finds the
// mark by itself.
func (n *Node) replicaDamaged(key raft.ReplicaKey) {
	n.stores.damageFound.Inc()
	if host := n.host.Load(); host != nil {
		host.Damaged(key)
	}
}

func (n *Node) newDamageCounter() prometheus.Counter {
	found := prometheus.NewCounter(prometheus.CounterOpts{
		Namespace: "flotilla", Name: "damage_found_total",
		Help: "How often a replica on this node turned out to have unreadable data.",
	})
	n.metrics.registry.MustRegister(found)
	return found
}

// exportDamaged exports the number of damaged replicas and files. The state store must be open.
func (n *Node) exportDamaged() {
	n.metrics.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "flotilla", Name: "replicas_damaged",
		Help: "Replicas on this node that have unreadable data and are not repaired yet.",
	}, func() float64 { return float64(len(n.stores.states.Damaged())) }))
	n.metrics.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "flotilla", Name: "files_damaged",
		Help: "Files on this node with damage that the node cannot repair.",
	}, func() float64 { return float64(len(n.fileProblems())) }))
}

// damageWarnings names the groups whose replicas on this node are damaged.
func (n *Node) damageWarnings() []string {
	var groups []uint64
	for _, key := range n.stores.states.Damaged() {
		groups = append(groups, uint64(key.Group))
	}
	if len(groups) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("its disk has damaged data, which waits for repair from another replica (groups: %s)",
		shardctrler.IDsText(groups))}
}

// fileWarnings reports damage that the node cannot repair.
func (n *Node) fileWarnings() []string {
	files := n.fileProblems()
	if len(files) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s is damaged and cannot be repaired: add another node, and drain this one", files[0].Path)}
}
