package snapshot

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// database maps each bucket's name to its entries.
type database map[string]map[string]string

func newDatabase() database { return database{"key": {}, "meta": {}, "lease": {}, "authUsers": {}} }

// put adds a put of the key at a revision. A lease of 0 means none.
func (d database) put(revision int64, key, value string, lease int64) database {
	b, _ := proto.Marshal(&mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), CreateRevision: 2, ModRevision: revision, Version: 1, Lease: lease})
	return d.set("key", revisionKey(revision, 0), b)
}

func (d database) remove(revision int64, key string) database {
	b, _ := proto.Marshal(&mvccpb.KeyValue{Key: []byte(key)})
	return d.set("key", append(revisionKey(revision, 0), 't'), b)
}

// grant adds a lease that has a remaining TTL, as etcd stores it after a checkpoint. The value has the protobuf
// fields 1 (ID), 2 (TTL) and 3 (remaining TTL). The tag of field n is n<<3.
func (d database) grant(id int64, ttl byte) database {
	return d.set("lease", binary.BigEndian.AppendUint64(nil, uint64(id)), append(binary.AppendUvarint([]byte{1 << 3}, uint64(id)), 2<<3, ttl, 3<<3, 1))
}

func (d database) set(bucket string, key, value []byte) database {
	d[bucket][string(key)] = string(value)
	return d
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// dbFile returns the database file of an etcd member, which has no checksum.
func (d database) dbFile(t *testing.T) []byte {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(t.TempDir(), "db"), 0o600, &bbolt.Options{NoSync: true, PageSize: testPageBytes})
	must(t, err)
	defer db.Close()
	for _, name := range slices.Sorted(maps.Keys(d)) {
		must(t, update(db, []byte(name), func(b *bbolt.Bucket) (err error) {
			for _, key := range slices.Sorted(maps.Keys(d[name])) {
				err = errors.Join(err, b.Put([]byte(key), []byte(d[name][key])))
			}
			return err
		}))
	}
	var content bytes.Buffer
	must(t, db.View(func(tx *bbolt.Tx) error { _, err := tx.WriteTo(&content); return err }))
	return content.Bytes()
}

const testPageBytes = 1024

func (d database) snapshot(t *testing.T) []byte {
	content := d.dbFile(t)
	sum := sha256.Sum256(content)
	return append(content, sum[:]...)
}

func open(t *testing.T, content []byte) (*File, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "snapshot")
	must(t, os.WriteFile(path, content, 0o400))
	f, err := Open(t.Context(), path)
	if err == nil {
		t.Cleanup(f.Close)
	}
	return f, err
}

func TestLatestVersionsAndRevision(t *testing.T) {
	// Each case is keyed by what an import must send: the leases as map[ID:TTL], each key as key@revision=value, and the
	// current revision.
	for want, d := range map[string]database{
		"revision 1":                     newDatabase(),
		"b@3=1 a@4=2 revision 4":         newDatabase().put(2, "a", "1", 0).put(3, "b", "1", 0).put(4, "a", "2", 0),
		"b@3=1 revision 4":               newDatabase().put(2, "a", "1", 0).put(3, "b", "1", 0).remove(4, "a"),
		"a@4=2 revision 4":               newDatabase().put(2, "a", "1", 0).remove(3, "a").put(4, "a", "2", 0),
		"a@2=1 revision 9":               newDatabase().put(2, "a", "1", 0).set("meta", compactionFinished, revisionKey(9, 0)),
		"revision 8":                     newDatabase().set("meta", compactionScheduled, revisionKey(8, 0)),
		"a@7=1 revision 7":               newDatabase().put(7, "a", "1", 0).set("meta", compactionFinished, revisionKey(5, 0)),
		"map[-1:9 7:60] a@2= revision 2": newDatabase().grant(7, 60).grant(-1, 9).put(2, "a", "", 7),
	} {
		for _, content := range [][]byte{d.snapshot(t), d.dbFile(t)} {
			f, err := open(t, content)
			must(t, err)
			var got []string
			must(t, f.sendParts(t.Context(), func(p *store.Part) error {
				if len(p.Leases) > 0 {
					got = append(got, fmt.Sprint(p.Leases))
				}
				for _, kv := range p.Keys {
					got = append(got, fmt.Sprintf("%s@%d=%s", kv.Key, kv.ModRevision, kv.Value))
				}
				got = append(got, fmt.Sprint("revision ", p.Revision))
				return nil
			}))
			if strings.Join(got, " ") != want || f.HasAuth || f.HasChecksum != (len(content)%sectorBytes != 0) {
				t.Errorf("got %q, users %v, checksum %v; want %s", got, f.HasAuth, f.HasChecksum, want)
			}
		}
	}
}

func TestUsersAreNoticed(t *testing.T) {
	f, err := open(t, newDatabase().set("authUsers", []byte("root"), []byte("x")).snapshot(t))
	if err != nil || !f.HasAuth {
		t.Errorf("the user was not noticed: %v", err)
	}
}

func TestPartsAreBounded(t *testing.T) {
	const leases, keys = 5000, 300
	d := newDatabase().put(keys+2, "large", strings.Repeat("x", 2*partBytes), 0)
	for i := range int64(leases) {
		d.grant(1+i, 60)
	}
	for i := range int64(keys) {
		d.put(2+i, fmt.Sprint(i), strings.Repeat("x", 10_000), 1+i)
	}
	f, err := open(t, d.snapshot(t))
	must(t, err)
	var gotLeases, gotKeys int
	must(t, f.sendParts(t.Context(), func(p *store.Part) error {
		gotLeases = gotLeases + len(p.Leases)
		gotKeys = gotKeys + len(p.Keys)
		size := len(p.Leases) * entryBytes
		for _, kv := range p.Keys {
			size += len(kv.Value)
		}
		isTooLarge := size > partBytes && len(p.Keys) != 1
		isOutOfOrder := gotKeys > 0 && gotLeases < leases
		if isTooLarge || isOutOfOrder || (p.Revision != 0) != (gotKeys == keys+1) {
			t.Errorf("a part has %d bytes and revision %d, after %d leases and %d keys; want bounded parts, leases before keys, and the revision only in the last part", size, p.Revision, gotLeases, gotKeys)
		}
		return nil
	}))
	if gotLeases != leases || gotKeys != keys+1 {
		t.Errorf("got %d leases and %d keys, want %d and %d", gotLeases, gotKeys, leases, keys+1)
	}
}

// deepDatabase returns a database with branch pages, overflow pages and inline buckets.
func deepDatabase() database {
	d := newDatabase().grant(7, 60).put(200, "large", strings.Repeat("x", 3*testPageBytes), 7)
	for i := range int64(150) {
		d.put(2+i, fmt.Sprint("key", i), "value", 0)
	}
	return d
}

func TestBadFilesNameTheCause(t *testing.T) {
	validFile := deepDatabase().snapshot(t)
	flippedBitFile := slices.Clone(validFile)
	flippedBitFile[len(validFile)/2] ^= 1
	pageLoopFile := deepDatabase().dbFile(t)
	for offset := 2 * testPageBytes; offset < len(pageLoopFile); offset += testPageBytes {
		if page := pageLoopFile[offset:]; nativeEndian.Uint16(page[8:]) == branchPage {
			// Make the page its own first child.
			copy(page[headerBytes+8:], page[:8])
		}
	}
	for _, c := range []struct {
		want    string
		content []byte
	}{
		{"is empty", nil},
		{"not an etcd snapshot", []byte("hello")},
		{"not an etcd snapshot", bytes.Repeat([]byte("hello"), 10_000)},
		{"another program", database{"logs": {"a": "b"}}.dbFile(t)},
		{"incomplete", validFile[:len(validFile)/2]},
		{"incomplete", validFile[:4*testPageBytes]},
		{"no checksum", validFile[:len(validFile)-1]},
		{"SHA-256 does not match", flippedBitFile},
		{"a link to page", pageLoopFile},
		{"is no revision", newDatabase().set("key", []byte("a"), nil).dbFile(t)},
		{"is no revision", newDatabase().put(-5, "a", "", 0).dbFile(t)},
		{"is no revision", newDatabase().set("meta", compactionFinished, []byte("a")).dbFile(t)},
		{"revision 2 cannot be read", newDatabase().set("key", revisionKey(2, 0), []byte{0xff}).dbFile(t)},
		{"impossible numbers", newDatabase().put(1, "a", "", 0).dbFile(t)},
		{"cannot be read", newDatabase().set("lease", []byte("12345678"), []byte{0xff}).dbFile(t)},
		{"another ID", newDatabase().set("lease", []byte("12345678"), []byte{1 << 3, 1}).dbFile(t)},
	} {
		if _, err := open(t, c.content); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v; want %q", err, c.want)
		}
	}
	if _, err := Open(t.Context(), t.TempDir()); err == nil || !strings.Contains(err.Error(), "not a regular file") {
		t.Errorf("opening a directory returned %v, want an error that it is not a regular file", err)
	}
}

func TestFileOfARunningEtcd(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	db, err := bbolt.Open(path, 0o600, nil)
	must(t, err)
	defer db.Close()
	if _, err := Open(t.Context(), path); err == nil || !strings.Contains(err.Error(), "running etcd") {
		t.Errorf("opening a locked file returned %v, want an error about a running etcd", err)
	}
}

// TestDamageNeverCrashes corrupts a file that has no checksum, mostly in the headers and element tables of its
// pages.
func TestDamageNeverCrashes(t *testing.T) {
	validFile, path, random := deepDatabase().dbFile(t), filepath.Join(t.TempDir(), "db"), rand.New(rand.NewPCG(1, 2))
	refusedCount, fileCount := 0, size.Choose(t, 600, 3000)
	for range fileCount {
		content := slices.Clone(validFile)
		for range 1 + random.IntN(4) {
			content[random.IntN(len(validFile)/testPageBytes)*testPageBytes+random.IntN(1<<(4+random.IntN(7)))] = byte(random.IntN(1 << random.IntN(9)))
		}
		must(t, os.WriteFile(path, content, 0o600))
		f, err := Open(t.Context(), path)
		if err != nil {
			refusedCount++
			continue
		}
		must(t, f.sendParts(t.Context(), func(*store.Part) error { return nil }))
		f.Close()
	}
	if refusedCount < fileCount/3 {
		t.Errorf("only %d files were refused, want at least a third", refusedCount)
	}
}

// lossyCluster loses the response to "load". Afterwards it describes the virtual etcd with infoAfterLoad.
type lossyCluster struct {
	infoAfterLoad store.Info
	// failingOp names another operation whose response is lost.
	failingOp string
	calls     []string
}

func (c *lossyCluster) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	op, info := string(q.Ops[0].GetRun().Args[2]), c.infoAfterLoad
	c.calls = append(c.calls, op)
	switch op {
	case "load", c.failingOp:
		done(nil, errors.New("lost"))
		return
	case "create":
		info = store.Info{ID: 1, Loading: true}
	}
	b, _ := json.Marshal(info)
	answer := reply.Bulk(b)
	done(&flotillav1.Response{Results: []*flotillav1.Result{{Value: answer.Append(nil)}}}, nil)
}

func TestFailedImportRemovesOnlyItsOwnEtcd(t *testing.T) {
	f, err := open(t, newDatabase().snapshot(t))
	must(t, err)
	for _, c := range []struct {
		cluster     lossyCluster
		calls, want string
	}{
		{lossyCluster{infoAfterLoad: store.Info{ID: 1, Loading: true}}, "create load describe dropif", "lost"},
		{lossyCluster{infoAfterLoad: store.Info{ID: 2, Loading: true}}, "create load describe", "lost"},
		{lossyCluster{infoAfterLoad: store.Info{ID: 1}}, "create load describe", "<nil>"},
		{lossyCluster{infoAfterLoad: store.Info{ID: 1, Loading: true}, failingOp: "dropif"}, "create load describe dropif", "flotilla etcd delete a"},
		{lossyCluster{failingOp: "create"}, "create", "lost"},
	} {
		_, err := f.Load(context.Background(), virtual.Etcd{Cluster: &c.cluster, Name: "a"}, store.Settings{})
		if calls := strings.Join(c.cluster.calls, " "); calls != c.calls || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("the import called %q and returned %v; want the calls %q and %q", calls, err, c.calls, c.want)
		}
	}
}
