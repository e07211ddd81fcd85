package snapshot

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// File is a snapshot that has been checked. It keeps the names of the keys in memory, but not their values.
type File struct {
	// Revision is the current revision of the snapshot.
	Revision int64
	// HasChecksum is false for a member's database file. Damaged values cannot be detected in such a file.
	HasChecksum bool
	// HasAuth is true if the snapshot contains users. Load ignores them.
	HasAuth bool
	// UnappliedWrites counts the writes in a member's log that its database does not contain yet. Some may be no-ops.
	UnappliedWrites int

	file *os.File
	// lock holds bbolt's file lock, so that no etcd can open the file.
	lock    *bbolt.DB
	pages   pages
	buckets map[string][]byte
	// latest maps each live key to the position of its last change in the key bucket.
	latest map[string]int64
	// leases maps lease IDs to their time to live.
	leases map[int64]int64
	// appliedIndex is the index of the last Raft entry that the database contains.
	appliedIndex uint64
}

// Open reads and checks the file of etcdctl snapshot save, or the file member/snap/db of an etcd that is stopped.
func Open(ctx context.Context, path string) (*File, error) {
	// Check the file's type first, because opening a named pipe would block.
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	f := &File{buckets: make(map[string][]byte), latest: make(map[string]int64), leases: make(map[int64]int64)}
	if err = f.open(path, info); err == nil {
		err = f.read(ctx)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if !f.HasChecksum {
		f.UnappliedWrites = unappliedWrites(ctx, path, f.appliedIndex)
	}
	return f, nil
}

// Close releases the file.
func (f *File) Close() {
	if f.lock != nil {
		_ = f.lock.Close()
	}
	_ = f.file.Close()
}

const (
	wantSnapshot = "want a file from etcdctl snapshot save"
	lockTimeout  = 200 * time.Millisecond
	// A database's size is a multiple of sectorBytes, so any remainder is the checksum.
	sectorBytes = 512
)

// open checks the file as a whole, and finds its buckets.
func (f *File) open(path string, info os.FileInfo) (err error) {
	switch {
	case !info.Mode().IsRegular():
		return errors.New("this is not a regular file: " + wantSnapshot)
	case info.Size() == 0:
		return errors.New("the file is empty: " + wantSnapshot)
	}
	if f.file, err = os.Open(path); err != nil {
		// Strip the path from the error, because the caller adds it.
		return errors.Unwrap(err)
	}
	// bbolt.Open reads only the first two pages, so damage elsewhere cannot crash it.
	f.lock, err = bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockTimeout})
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return errors.New("a running etcd has locked the file: stop it, or use etcdctl snapshot save")
	case errors.Is(err, bolterrors.ErrInvalid):
		return errors.New("this is not an etcd snapshot: " + wantSnapshot + ", not compressed")
	case err != nil:
		return fmt.Errorf("the file is damaged or cannot be read: %w", err)
	}
	var root uint64
	var usedBytes int64
	err = f.lock.View(func(tx *bbolt.Tx) error {
		root = uint64(tx.Cursor().Bucket().Root())
		usedBytes = tx.Size()
		return nil
	})
	if err != nil {
		return err
	}
	if err := f.checkSize(info.Size(), usedBytes); err != nil {
		return err
	}
	size := uint64(f.lock.Info().PageSize)
	f.pages = pages{f.file, size, uint64(usedBytes) / size}
	addBucket := func(name, bucket []byte) error {
		f.buckets[string(name)] = bucket
		return nil
	}
	return f.pages.newWalk(addBucket).page(root, 0 /* depth */)
}

// checkSize checks that the file is complete, and verifies its checksum if it has one.
func (f *File) checkSize(size, usedBytes int64) error {
	trailingBytes := size % sectorBytes
	switch {
	case usedBytes < 0 || size < usedBytes:
		return fmt.Errorf("the file is incomplete: it has %d of at least %d bytes", size, usedBytes)
	case trailingBytes == 0:
		return nil
	case trailingBytes != sha256.Size:
		return damageError("it ends with %d bytes that are no checksum", trailingBytes)
	}
	sum, storedSum := sha256.New(), make([]byte, sha256.Size)
	if _, err := io.CopyN(sum, f.file, size-trailingBytes); err != nil {
		return err
	}
	if _, err := io.ReadFull(f.file, storedSum); err != nil {
		return err
	}
	if !bytes.Equal(sum.Sum(nil), storedSum) {
		return damageError("its SHA-256 does not match")
	}
	f.HasChecksum = true
	return nil
}

func (f *File) eachEntry(bucket []byte, visit visitor) error {
	return f.pages.bucket(f.buckets[string(bucket)], visit)
}

func (f *File) read(ctx context.Context) error {
	if f.buckets[string(keyBucket)] == nil || f.buckets[string(metaBucket)] == nil {
		return errors.New("this is the bbolt database of another program: " + wantSnapshot)
	}
	f.Revision = 1
	err := f.eachChange(ctx, func(position int64, kv *mvccpb.KeyValue) error {
		f.Revision = max(f.Revision, kv.ModRevision)
		if kv.Version == 0 {
			delete(f.latest, string(kv.Key))
		} else {
			f.latest[string(kv.Key)] = position
		}
		return nil
	})
	if err == nil {
		err = f.eachEntry(metaBucket, f.readMeta)
	}
	if err == nil {
		err = f.eachEntry(leaseBucket, f.readLease)
	}
	if err == nil {
		err = f.eachEntry(userBucket, func(_, _ []byte) error { f.HasAuth = true; return nil })
	}
	return err
}

// eachChange visits the history from its start. A deletion has the version 0.
func (f *File) eachChange(ctx context.Context, visit func(position int64, kv *mvccpb.KeyValue) error) error {
	var position int64
	return f.eachEntry(keyBucket, func(key, value []byte) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		revision, deleted, ok := revisionOf(key)
		kv := new(mvccpb.KeyValue)
		switch {
		case !ok:
			return damageError("%.40q is no revision", key)
		case proto.Unmarshal(value, kv) != nil || len(kv.Key) == 0:
			return damageError("revision %d cannot be read", revision)
		case deleted:
			kv = &mvccpb.KeyValue{Key: kv.Key, ModRevision: revision}
		case kv.ModRevision != revision || kv.Version < 1 || kv.CreateRevision < 1 || kv.CreateRevision > revision:
			return damageError("the key %.100q has impossible numbers in revision %d", kv.Key, revision)
		}
		position++
		return visit(position, kv)
	})
}

// revisionMax is the highest revision accepted. It leaves enough headroom that later writes cannot overflow.
const revisionMax = 1 << 62

// revisionOf reads what revisionKey wrote.
func revisionOf(key []byte) (revision int64, deleted, ok bool) {
	const size = 17
	deleted = len(key) == size+1 && key[size] == 't'
	hasWrongSize := len(key) != size && !deleted
	if hasWrongSize || key[8] != '_' {
		return 0, false, false
	}
	n := binary.BigEndian.Uint64(key)
	return int64(n), deleted, n <= revisionMax
}

// readMeta reads an entry of the meta bucket: the applied index, or the revision of the last compaction. It raises
// f.Revision to the latter, because a compaction may have removed the newest changes if they were deletions.
func (f *File) readMeta(key, value []byte) error {
	if string(key) == "consistent_index" && len(value) == 8 {
		f.appliedIndex = binary.BigEndian.Uint64(value)
	}
	if !bytes.Equal(key, compactionFinished) && !bytes.Equal(key, compactionScheduled) {
		return nil
	}
	revision, _, ok := revisionOf(value)
	if !ok {
		return damageError("%s is no revision", key)
	}
	f.Revision = max(f.Revision, revision)
	return nil
}

func (f *File) readLease(key, value []byte) error {
	var id, ttl int64
	for len(value) > 0 {
		field, kind, size := protowire.ConsumeField(value)
		if size < 0 {
			return damageError("the lease %.8x cannot be read", key)
		}
		if kind == protowire.VarintType {
			switch n, _ := protowire.ConsumeVarint(value[protowire.SizeTag(field):]); field {
			case leaseID:
				id = int64(n)
			case leaseTTL:
				ttl = int64(n)
			}
		}
		value = value[size:]
	}
	if id == 0 || len(key) != 8 || binary.BigEndian.Uint64(key) != uint64(id) {
		return damageError("the lease %.8x has another ID", key)
	}
	f.leases[id] = ttl
	return nil
}
