package backup

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// keepEvery is how often an archive renews its request to retain logs. It also does so after each record.
	keepEvery = time.Minute
	// keepAtOnce limits how many nodes are called concurrently.
	keepAtOnce  = 64
	keepTimeout = 5 * time.Second
)

// logKeeper tells the nodes which part of their Raft logs an archive (a continuous backup) needs. If the archive stalls or
// is killed, the nodes retain the log after its last record (saved increment) for a while, so that it can resume without a
// gap. They also report the archive as late.
type logKeeper struct {
	cluster        Cluster
	recordInterval time.Duration

	// mu guards the fields below.
	mu sync.Mutex
	// archive is the archive's name in a KeepLogRequest.
	archive string
	m       *shardmap.Map
	// record is the archive's latest record, or nil.
	record *Record
	// changed wakes run. Its capacity is 1.
	changed chan struct{}
}

func newLogKeeper(cluster Cluster, recordInterval time.Duration) *logKeeper {
	return &logKeeper{cluster: cluster, recordInterval: recordInterval, changed: make(chan struct{}, 1)}
}

func (k *logKeeper) setArchive(archive string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.archive = archive
}

// setRecord sets the archive's latest record, and triggers a request to the nodes.
func (k *logKeeper) setRecord(r *Record, m *shardmap.Map) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.record = r
	k.m = m
	wakeup.Send(k.changed)
}

// run sends requests to the nodes until ctx ends.
func (k *logKeeper) run(ctx context.Context) {
	ticker := time.NewTicker(keepEvery)
	defer ticker.Stop()
	for {
		select {
		case <-k.changed:
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		k.mu.Lock()
		r := k.record
		m := k.m
		archive := k.archive
		k.mu.Unlock()
		if r == nil {
			continue
		}
		q := &flotillav1.KeepLogRequest{ClusterId: r.ClusterID, Archive: archive, Every: k.recordInterval.Milliseconds(), Cut: r.Cut,
			Frozen: r.Frozen, Exported: r.Exported}
		for _, g := range r.Groups {
			q.Logs = append(q.Logs, &flotillav1.StoredLog{Group: g.ID, Last: g.Last})
		}
		// Nodes that do not respond get the request again soon.
		_ = tellNodes(ctx, k.cluster, m, q)
	}
}

// tellNodes sends a request to all nodes, and returns an error if any of them fails.
func tellNodes(ctx context.Context, cluster Cluster, m *shardmap.Map, q *flotillav1.KeepLogRequest) error {
	var calls errgroup.Group
	calls.SetLimit(keepAtOnce)
	for _, n := range m.Nodes {
		calls.Go(func() error {
			if err := tellNode(ctx, cluster, n, q); err != nil {
				return fmt.Errorf("node %s: %w", n.Name, plainError(err))
			}
			return nil
		})
	}
	return calls.Wait()
}

func tellNode(ctx context.Context, cluster Cluster, n shardmap.Node, q *flotillav1.KeepLogRequest) error {
	ctx, cancel := context.WithTimeout(ctx, keepTimeout)
	defer cancel()
	conn, err := cluster.Conn(n.Addr)
	if err == nil {
		_, err = flotillav1.NewBackupClient(conn).KeepLog(ctx, q)
	}
	return err
}
