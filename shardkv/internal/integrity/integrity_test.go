package integrity

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// world is a replica with one shard, which has a large value of each kind.
type world struct {
	t       *testing.T
	replica *statestore.Replica
	copy    shardCopy
	// names lists all keys, pages and receipts, in the order in which they are stored.
	names [][]byte
}

type emptySource struct{}

func (emptySource) Load([]byte) (keyspace.Stored, bool, error) { return keyspace.Stored{}, true, nil }

// fill creates the values. Each has several levels of pages.
func fill(s *keyspace.Space) {
	long := bytes.Repeat([]byte("long"), 40)
	stream := s.Key([]byte("stream")).Stream()
	stream.AddGroup([]byte("group"), keyspace.EntryID{}, 0 /* entriesRead */)
	group := stream.Group([]byte("group"))
	consumer := group.AddConsumer([]byte("consumer"))
	etcd := s.Key([]byte("etcd")).Tables()
	etcd.SetHead([]byte("head"), 5000 /* sweepTime */)
	index, history := etcd.Maps()
	for i := range 24 {
		item, id := fmt.Appendf(nil, "item number %03d", i), keyspace.EntryID{Time: uint64(i + 1)}
		s.Key([]byte("hash")).Hash().Put(item, item)
		s.KeyIn(3, []byte("timed\x00")).Hash().Put(item, nil)
		s.KeyIn(3, []byte("timed\x00")).Hash().Expire(item, 5000+int64(i))
		s.Key([]byte("list")).List().Insert(i, item)
		s.Key([]byte("set")).Set().Add(item)
		s.Key([]byte("\xff\xffzset")).ZSet().Put(item, float64(i))
		stream.Add(id, [][]byte{item, item})
		group.Claim(id, consumer, 1 /* deliveryTime */, 1 /* deliveryCount */)
		index.Put(item, nil)
		history.Put(item, item)
	}
	s.Key([]byte("hash")).Hash().Put(long, long)
	s.Key([]byte("string")).SetBytes(long, 0 /* expires */)
	s.Key([]byte("plain")).SetBytes([]byte("value"), 0 /* expires */)
	for _, owner := range []string{"hash", "string", "absent"} {
		s.Receipt([]byte(owner), []byte("id")).Keep([]byte("reply"), 5000)
	}
}

func newWorld(t *testing.T) *world { return newClosedWorld(t, nil) }

// newClosedWorld loads the values into a group that the command has closed. If that is nil, the group is open.
func newClosedWorld(t *testing.T, closing *machine.Close) *world {
	t.Cleanup(keyspace.SmallPages(64, 96))
	space := keyspace.New(emptySource{}, 1000 /* now */)
	space.DrawIDs(func() uint64 { return 1 << 63 })
	fill(space)
	write := new(machine.Write)
	changes, _ := space.Take()
	w := &world{t: t, replica: statestore.OpenModel(statestore.NewModel(), func() {}).Replica(raft.ReplicaKey{Group: 2, Replica: 1})}
	for _, c := range changes {
		write.Ops = append(write.Ops, machine.Op{Kind: machine.OpPut, Key: c.Key, Type: byte(c.Kind), Value: c.Body, ExpireAt: c.Expires})
		w.names = append(w.names, c.Key)
	}
	slices.SortFunc(w.names, bytes.Compare)
	entry := machine.Entry{Index: 1, Term: 1, Stamp: 1000}
	commands := []machine.Command{&machine.RaiseLevel{Level: protocol.Serving}, &machine.Birth{Generation: 1, Shards: []shardmap.ShardID{0}}}
	switch {
	case closing == nil:
		commands = append(commands, write)
	case closing.Reason == machine.ForFreeze:
		commands = append(commands, write, closing)
	default:
		commands = append(commands, closing, &machine.Load{Name: closing.Name, Incremental: closing.Until != 0, Round: math.MaxUint64, Write: *write})
	}
	for _, c := range commands {
		entry.Commands = append(entry.Commands, machine.EncodeCommand(c))
	}
	m := machine.New(2)
	_, err := m.Reload(w.replica)
	w.must(err)
	w.change(func(b *statestore.Batch) {
		w.must(m.Apply(b, entry, nil))
		m.Finish(b)
	})
	copies, err := copiesIn(w.view())
	w.must(err)
	w.copy = copies[0]
	return w
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) view() *statestore.View {
	view, err := w.replica.View()
	w.must(err)
	w.t.Cleanup(func() { view.Close() })
	return view
}

func (w *world) change(edit func(*statestore.Batch)) {
	b := w.replica.NewBatch()
	edit(b)
	b.SetApplied(1, 1, raft.Membership{})
	w.must(b.Commit())
}

// without returns a view in which some records are missing.
func (w *world) without(names ...[]byte) *statestore.View {
	w.change(func(b *statestore.Batch) {
		for _, name := range names {
			b.Delete(w.copy.storeKey(name))
		}
	})
	defer w.change(func(b *statestore.Batch) {
		for _, name := range names {
			value, _, err := w.copy.view.Get(w.copy.storeKey(name))
			w.must(err)
			b.Set(w.copy.storeKey(name), value)
		}
	})
	return w.view()
}

// valueOf returns the key of the value to which a record belongs. A receipt is a value by itself.
func (w *world) valueOf(name []byte) string {
	if s, _ := w.copy.get(name); s.Kind == keyspace.KindReceipt {
		return string(name)
	}
	return string(keyname.Owner(name))
}

// broken checks a view in steps of the given size.
func (w *world) broken(view *statestore.View, workBytes int64) (names []string) {
	checker, err := NewChecker(view)
	w.must(err)
	for next := []byte{}; next != nil; {
		next, err = checker.Check(w.t.Context(), statestore.KeyRange{Lo: next}, workBytes)
		w.must(err)
	}
	for _, name := range checker.Broken {
		names = append(names, string(name))
	}
	return names
}

func TestEveryMissingPageOfACollectionIsFound(t *testing.T) {
	w := newWorld(t)
	if names := w.broken(w.view(), math.MaxInt64); len(names) > 0 {
		t.Fatalf("got %q, want no broken value", names)
	}
	found := make(map[string]bool)
	for _, name := range w.names {
		var want []string
		if value := w.valueOf(name); value != string(name) && value != "string" {
			want = []string{value}
			found[value] = true
		}
		view := w.without(name)
		for _, workBytes := range []int64{0, math.MaxInt64} {
			if got := w.broken(view, workBytes); !slices.Equal(got, want) {
				t.Fatalf("without %q, in steps of %d bytes: got %q, want %q", name, workBytes, got, want)
			}
		}
	}
	if len(found) != 7 {
		t.Errorf("only %v have pages, want all seven collections", found)
	}
}

func TestAValueThatIsBeingLoadedIsNotBroken(t *testing.T) {
	for _, closing := range []*machine.Close{
		{Name: "backup", Reason: machine.ForRestore},
		{Name: "follower", Reason: machine.ForFollow, Until: 2000},
		{Name: "import", Reason: machine.ForImport, Until: 2000},
		{Name: protocol.Frozen, Reason: machine.ForFreeze},
	} {
		w := newClosedWorld(t, closing)
		key := []byte("list")
		root, err := w.copy.get(key)
		if err != nil || root.PagesID() == 0 {
			t.Fatalf("closed for %s: got %+v and %v, want a large list", closing.Name, root, err)
		}
		isOtherRecord := func(name []byte) bool { return !keyname.IsPage(name) || w.valueOf(name) != "list" }
		view := w.without(slices.DeleteFunc(w.names, isOtherRecord)...)
		want := closing.Reason == machine.ForFreeze
		if names := w.broken(view, math.MaxInt64); (len(names) > 0) != want {
			t.Errorf("closed for %s: got %q, want a broken value: %v", closing.Name, names, want)
		}
		for _, knownVersion := range []uint64{0, root.Version} {
			if version, err := Recheck(t.Context(), view, 0, key, knownVersion); err != nil || (version != 0) != want {
				t.Errorf("closed for %s: a recheck returns %d, %v; want a broken value: %v", closing.Name, version, err, want)
			}
		}
	}
}

// TestLeftoversAreNotBroken gives a value a page that it does not refer to, and that refers to a missing page.
func TestLeftoversAreNotBroken(t *testing.T) {
	w := newWorld(t)
	const innerNodeWithChild9999 = "\x01\x8f\x4e\x01\x00"
	leftover := append([]byte{byte(keyspace.KindPage), 7: 1, 15: 0}, innerNodeWithChild9999...)
	w.change(func(b *statestore.Batch) {
		b.Set(w.copy.storeKey(keyname.Page([]byte("hash"), 1<<63|1, 9000)), leftover)
		b.Set(w.copy.storeKey(keyname.Page([]byte("list"), 7, 0)), leftover)
		b.Set(w.copy.storeKey(keyname.Page([]byte("gone"), 7, 0)), leftover)
	})
	if names := w.broken(w.view(), math.MaxInt64); len(names) > 0 {
		t.Errorf("got %q, want no broken value", names)
	}
}

// TestAValueIsWholeOrGoneAndNamed loses runs of records that begin at each record.
func TestAValueIsWholeOrGoneAndNamed(t *testing.T) {
	w := newWorld(t)
	for first := range w.names {
		for _, count := range []int{1, 3, 40} {
			w.checkLoss(w.names[first:min(first+count, len(w.names))])
		}
	}
}

func (w *world) checkLoss(lostNames [][]byte) {
	gap := statestore.KeyRange{Lo: w.copy.storeKey(lostNames[0]), Hi: append(w.copy.storeKey(lostNames[len(lostNames)-1]), 0)}
	loss, err := Assess(w.t.Context(), w.without(lostNames...), []statestore.KeyRange{gap})
	w.must(err)
	isAffected := make(map[string]bool)
	for _, name := range lostNames {
		isAffected[w.valueOf(name)] = true
	}
	for _, name := range w.names {
		contains := func(r statestore.KeyRange) bool {
			return bytes.Compare(r.Lo, w.copy.storeKey(name)) <= 0 && bytes.Compare(w.copy.storeKey(name), r.Hi) < 0
		}
		value, isDependent := w.valueOf(name), slices.ContainsFunc(loss.Dependents, contains)
		if isDeleted := isDependent || contains(gap); isDeleted != isAffected[value] {
			w.t.Fatalf("after the loss of %q: %q is deleted: %v, want %v", lostNames, name, isDeleted, isAffected[value])
		}
		namesIt := func(line string) bool {
			return strings.HasSuffix(line, keyname.Text([]byte(value))) && !strings.Contains(line, "between")
		}
		if isDependent && !slices.ContainsFunc(loss.Lines, namesIt) {
			w.t.Fatalf("after the loss of %q: got %q, want %q to be named", lostNames, loss.Lines, value)
		}
	}
}

func TestAGapIsNamedByItsNeighbors(t *testing.T) {
	w := newWorld(t)
	receipt := keyname.Receipt([]byte("absent"), []byte("id"))
	for want, gap := range map[string][2][]byte{
		`shard 0: any keys between "list" and "set"`:                        {[]byte("list\x00"), []byte("set")},
		`shard 0: any keys between the first and "a"`:                       {nil, []byte("a")},
		`shard 0: any receipts of ONCE for keys between "absent" and "b"`:   {append(receipt, 0), keyname.Page([]byte("b"), 1, 256)},
		`shard 0: any keys between "a" of database 1 and "b" of database 2`: {keyname.InDatabase(1, []byte("a")), keyname.InDatabase(2, []byte("b"))},
	} {
		loss, err := Assess(t.Context(), w.view(), []statestore.KeyRange{{Lo: w.copy.storeKey(gap[0]), Hi: w.copy.storeKey(gap[1])}})
		if err != nil || !slices.Equal(loss.Lines, []string{want}) {
			t.Errorf("got %q, %v; want %q", loss.Lines, err, want)
		}
	}
}

func TestTheLossOfACleanupMarkerLeavesNoPages(t *testing.T) {
	w := newWorld(t)
	marker := w.copy.storeKey(keyname.Remnant([]byte("list"), 0))
	gap := statestore.KeyRange{Lo: marker, Hi: w.copy.storeKey(keyname.Remnant([]byte("set"), math.MaxUint64))}
	loss, err := Assess(t.Context(), w.without([]byte("list")), []statestore.KeyRange{gap})
	want := w.copy.pagesOf([]byte("list"), 1<<63|1)
	if err != nil || len(loss.Dependents) != 1 || !bytes.Equal(loss.Dependents[0].Lo, want.Lo) {
		t.Errorf("got %q, %v; want only the pages of the deleted list", loss.Dependents, err)
	}
}
