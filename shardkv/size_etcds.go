package shardkv

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// namedEtcdsMax limits the nearly full virtual etcds that a group reports by name.
const namedEtcdsMax = 5

// etcdsPausePerShard spaces out the searches of a group that has no virtual etcds, because a search makes a seek in each
// shard. One search for each sizeInterval would take 1 % of a small node under load.
const etcdsPausePerShard = 40 * time.Millisecond

// measureEtcds adds the virtual etcds that are nearly full to g.size, which measureSize must have set. It reads only the
// local replica, and only if that has changed. So it wakes no idle group.
func (g *group) measureEtcds(now time.Time) error {
	m := &g.size
	if now.Before(m.etcdsDueAt) {
		return nil
	}
	if index, err := g.replica.Index(); err != nil || index == m.etcdsIndex {
		return err
	}
	view, err := g.replica.View()
	if err != nil {
		return err
	}
	defer view.Close()
	var etcds []*flotillav1.EtcdSize
	pause := min(time.Duration(m.size.Load().GetShards())*etcdsPausePerShard, time.Minute)
	err = machine.EachEtcd(view, func(key []byte, r machine.Record) {
		pause = 0
		if u, ok := batches.NearlyFullEtcd(key, r.Type, r.Value); ok {
			etcds = append(etcds, &flotillav1.EtcdSize{Name: u.Name, Bytes: u.Bytes, MaxBytes: u.MaxBytes, KeepRevisions: u.KeepRevisions})
		}
	})
	if err != nil {
		return err
	}
	slices.SortStableFunc(etcds, func(a, b *flotillav1.EtcdSize) int {
		return cmp.Compare(float64(b.Bytes)/float64(b.MaxBytes), float64(a.Bytes)/float64(a.MaxBytes))
	})
	size := proto.CloneOf(m.size.Load())
	size.NearlyFullEtcds = uint64(len(etcds))
	size.FullestEtcds = slices.Clone(etcds[:min(len(etcds), namedEtcdsMax)])
	if !proto.Equal(size, m.size.Load()) {
		m.size.Store(size)
	}
	m.etcdsDueAt = now.Add(pause)
	m.etcdsIndex, err = view.Index()
	return err
}
