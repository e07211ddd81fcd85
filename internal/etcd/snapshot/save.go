package snapshot

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"os"
	"slices"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/storage/unnamed"
)

// Names of etcd's buckets; see the package comment. Save also creates emptyBuckets, because etcd expects them to exist.
var (
	keyBucket    = []byte("key")
	leaseBucket  = []byte("lease")
	metaBucket   = []byte("meta")
	userBucket   = []byte("authUsers")
	emptyBuckets = []string{"alarm", "auth", "authRoles", "authUsers", "cluster", "members", "members_removed"}
)

// Keys of the meta bucket.
var (
	compactionFinished  = []byte("finishedCompactRev")
	compactionScheduled = []byte("scheduledCompactRev")
)

// revisionKey returns the key of a change in the key bucket. For a deletion, etcd appends a 't'.
func revisionKey(revision, number int64) []byte {
	return binary.BigEndian.AppendUint64(append(binary.BigEndian.AppendUint64(nil, uint64(revision)), '_'), uint64(number))
}

// Save writes the keys and leases of a virtual etcd as of one revision. Earlier revisions count as compacted. It builds
// the snapshot in a file in dir. That file has no name, so a crash leaves nothing to clean up. If the writer has an
// Expect method, Save first calls it with the size.
func Save(ctx context.Context, e virtual.Etcd, dir string, out io.Writer) (err error) {
	db, err := bbolt.Open(dir, 0o600, &bbolt.Options{NoSync: true, NoGrowSync: true, OpenFile: createUnnamed})
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, db.Close()) }() // A joined error would repeat the gRPC status in its message.
	if err := fill(ctx, e, db); err != nil {
		return err
	}
	sum := sha256.New()
	err = db.View(func(tx *bbolt.Tx) error {
		if w, ok := out.(interface{ Expect(bytes int64) }); ok {
			w.Expect(tx.Size() + sha256.Size)
		}
		_, err := tx.WriteTo(io.MultiWriter(out, sum))
		return err
	})
	if err != nil {
		return err
	}
	_, err = out.Write(sum.Sum(nil))
	return err
}

// createUnnamed is unnamed.Create in the form that bbolt needs.
func createUnnamed(dir string, _ int, _ os.FileMode) (*os.File, error) { return unnamed.Create(dir) }

func fill(ctx context.Context, e virtual.Etcd, db *bbolt.DB) error {
	var revision, number int64
	leases := make(map[int64]bool)
	err := e.EachPage(ctx, virtual.RangeAll(0), func(page *pb.RangeResponse) error {
		if revision == 0 {
			revision = page.Header.GetRevision()
		}
		return update(db, keyBucket, func(b *bbolt.Bucket) error {
			for _, kv := range page.Kvs {
				value, err := proto.Marshal(kv)
				if err == nil {
					err = b.Put(revisionKey(kv.ModRevision, number), value)
				}
				if err != nil {
					return err
				}
				number++
				leases[kv.Lease] = true
			}
			return nil
		})
	})
	if err == nil {
		err = saveLeases(ctx, e, db, leases)
	}
	for _, name := range emptyBuckets {
		if err == nil {
			err = update(db, []byte(name), func(*bbolt.Bucket) error { return nil })
		}
	}
	if err != nil {
		return err
	}
	return update(db, metaBucket, func(b *bbolt.Bucket) error {
		return errors.Join(b.Put(compactionFinished, revisionKey(revision, 0)), b.Put(compactionScheduled, revisionKey(revision, 0)))
	})
}

// saveLeases saves all current leases, and the leases in the set ids, which the saved keys refer to. A lease that has
// expired meanwhile gets a time to live of one second.
func saveLeases(ctx context.Context, e virtual.Etcd, db *bbolt.DB, ids map[int64]bool) error {
	response, err := virtual.Call(ctx, e, store.Leases, new(pb.LeaseLeasesRequest))
	if err != nil {
		return err
	}
	for _, l := range response.Leases {
		ids[l.ID] = true
	}
	delete(ids, 0)
	return update(db, leaseBucket, func(b *bbolt.Bucket) error {
		// Insert in sorted order. Otherwise bbolt takes quadratic time.
		for _, id := range slices.Sorted(maps.Keys(ids)) {
			l, err := virtual.Call(ctx, e, store.TimeToLive, &pb.LeaseTimeToLiveRequest{ID: id})
			if err != nil {
				return err
			}
			value := protowire.AppendVarint(protowire.AppendTag(nil, leaseID, protowire.VarintType), uint64(id))
			value = protowire.AppendVarint(protowire.AppendTag(value, leaseTTL, protowire.VarintType), uint64(max(l.GrantedTTL, 1)))
			if err := b.Put(binary.BigEndian.AppendUint64(nil, uint64(id)), value); err != nil {
				return err
			}
		}
		return nil
	})
}

// Protobuf field numbers of a stored lease. etcd's API module does not define this message.
const (
	leaseID  = 1
	leaseTTL = 2
)

func update(db *bbolt.DB, bucket []byte, change func(*bbolt.Bucket) error) error {
	return db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists(bucket)
		if err != nil {
			return err
		}
		return change(b)
	})
}
