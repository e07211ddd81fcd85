package keyspace

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// fakeStore is a Source that stores records as a group's state machine would.
type fakeStore struct {
	stored map[string]Stored
	// isKnown reports whether Load can return a key yet. If it is nil, all keys are available.
	isKnown func(name string) bool
	now     int64
	writes  uint64
}

func (c *fakeStore) Load(name []byte) (Stored, bool, error) {
	if c.isKnown != nil && !c.isKnown(string(name)) {
		return Stored{}, false, nil
	}
	return c.liveRecord(string(name)), true, nil
}

// space returns a new Space that reads from the store.
func (c *fakeStore) space() *Space { return New(c, c.now) }

func (c *fakeStore) liveRecord(name string) Stored {
	s := c.stored[name]
	if s.Expires != 0 && s.Expires <= c.now {
		return Stored{}
	}
	return s
}

// apply stores changes.
func (c *fakeStore) apply(t *testing.T, changes []Change) {
	t.Helper()
	for _, change := range changes {
		name := string(change.Key)
		old := c.liveRecord(name)
		if !change.Expiry {
			c.dropPages(name, c.stored[name], change)
		}
		c.writes++
		switch {
		case change.Deleted:
			delete(c.stored, name)
		case change.Expiry:
			if old.Version == 0 || string(old.Body) != string(change.Body) || old.Kind != change.Kind {
				t.Fatalf("only the expiry of %s has changed, but the stored key is absent or has another value", name)
			}
			old.Expires, old.Version = change.Expires, c.writes
			c.stored[name] = old
		default:
			c.stored[name] = Stored{Version: c.writes, Expires: change.Expires, Kind: change.Kind, Body: change.Body}
		}
	}
}

// dropPages removes the pages of a collection that a change replaces, as the state machine does.
func (c *fakeStore) dropPages(name string, old Stored, change Change) {
	if old.Kind&FlagLarge == 0 {
		return
	}
	if change.Kind&FlagLarge != 0 && !change.Deleted && string(change.Body[:8]) == string(old.Body[:8]) {
		return
	}
	for page := range c.stored {
		if keyname.IsPage([]byte(page)) && string(keyname.Owner([]byte(page))) == name && keyname.PageCollection([]byte(page)) == old.PagesID() {
			delete(c.stored, page)
		}
	}
}

// checkPages checks that no page is missing or leaked.
func (c *fakeStore) checkPages(t *testing.T) {
	t.Helper()
	missingPages := 0
	for name, s := range c.stored {
		if s.Kind&FlagLarge == 0 {
			continue
		}
		if s.Kind == FlagLarge {
			missingPages += c.countStringPages(t, name, s)
			continue
		}
		// At time 0, expired keys are visible too.
		space := New(&fakeStore{stored: c.stored}, 0)
		for _, tree := range treesOf(space.Key([]byte(name))) {
			missingPages += checkTree(t, tree)
		}
		if space.Torn() {
			t.Fatalf("%s lacks a page", name)
		}
	}
	for name := range c.stored {
		if keyname.IsPage([]byte(name)) {
			missingPages--
		}
	}
	if missingPages != 0 {
		t.Fatalf("%d pages are missing (a negative number means leaked)", missingPages)
	}
}

// countStringPages checks the pages of a large string, and returns how many there are.
func (c *fakeStore) countStringPages(t *testing.T, name string, s Stored) (pageCount int) {
	t.Helper()
	h := largestring.Decode(s.Body)
	for n := range h.PageCount() {
		page, exists := c.stored[string(keyname.Page([]byte(name), h.ID, uint32(n)))]
		if exists {
			pageCount++
		}
		if len(page.Body) > h.PageBytes || n*h.PageBytes+len(page.Body) > h.Bytes {
			t.Fatalf("page %d of %s has %d bytes: %+v", n, name, len(page.Body), h)
		}
	}
	return pageCount
}

// treesOf returns the trees of a collection that has pages.
func treesOf(k *Key) []*tree {
	if k.Kind() != KindStream {
		l := decodeLarge(k, k.body)
		return []*tree{l.first, l.second}
	}
	trees := []*tree{k.Stream().large.first}
	for _, g := range k.Stream().Groups() {
		trees = append(trees, g.pending)
	}
	return trees
}

// checkTree checks the counts and keys of a tree, and returns how many pages it has.
func checkTree(t *testing.T, tree *tree) (pageCount int) {
	t.Helper()
	count, size, lastKey := 0, 0, ""
	var visit func(n *node, level, lowerBound string) int
	visit = func(n *node, level, lowerBound string) (depth int) {
		for i, childRef := range n.children {
			childNode := tree.pages.open(childRef.number)
			pageCount++
			if childNode.count() != childRef.count || childNode.len() == 0 {
				t.Fatalf("a node has %d elements, its parent says %d", childNode.count(), childRef.count)
			}
			if i > 0 {
				lowerBound = string(childRef.separator)
			}
			if d := visit(childNode, level+"-", lowerBound) + 1; depth != 0 && d != depth {
				t.Fatal("leaves have different depths")
			} else {
				depth = d
			}
		}
		for _, e := range n.elements {
			pageCount += len(e.keyParts.pageNumbers()) + len(e.parts.pageNumbers())
			count++
			size += e.bytes()
			if key := string(e.key); key != "" && (key <= lastKey || key < lowerBound) {
				t.Fatalf("the key %q is out of order: the previous key is %q, and the separator is %q", key, lastKey, lowerBound)
			} else {
				lastKey = key
			}
		}
		return depth
	}
	visit(tree.root, "", "")
	if count != tree.count || size != tree.bytes {
		t.Fatalf("a tree has %d elements and %d bytes, but its counters say %d and %d", count, size, tree.count, tree.bytes)
	}
	return pageCount
}

const keyNames = "abcdef"

func randomStep(rng *rand.Rand, now int64) step {
	ops := strings.Fields("see see set set write write write read delete expire expire copy copy hput hput hput2 hdelete sadd sadd sremove linsert linsert linsert linsert lput lremove lcut zput zput zput zremove zcut zfill sempty")
	pick := func(letters string) string { i := rng.IntN(len(letters)); return letters[i : i+1] }
	return step{
		op: ops[rng.IntN(len(ops))], key: pick(keyNames), dstKey: pick(keyNames), name: pick(fieldNames), n: rng.IntN(4),
		value:   strings.Repeat(pick("vw"), []int{0, 1, 130}[rng.IntN(3)]),
		expires: []int64{0, 0, now - 1, now, now + 1, now + 50}[rng.IntN(6)],
	}
}

// batch is a list of programs that run one after another on the same Space.
type batch struct {
	programs [][]step
	isUndone []bool
}

func randomBatch(rng *rand.Rand, now int64) (b batch) {
	for range 1 + rng.IntN(4) {
		var program []step
		for range 1 + rng.IntN(6) {
			program = append(program, randomStep(rng, now))
		}
		b.programs = append(b.programs, program)
		b.isUndone = append(b.isUndone, rng.IntN(3) == 0)
	}
	return b
}

// run runs the programs, and returns their observations and their changes.
func (b batch) run(space *Space, load func([][]byte)) (observations [][]string, changes []Change) {
	var bodies []string
	for i, program := range b.programs {
		seedCollectionIDs(space, i)
		results := runProgram(space, program)
		for missing := space.Missing(); len(missing) > 0; missing = space.Missing() {
			load(missing)
			space.Undo()
			seedCollectionIDs(space, i)
			results = runProgram(space, program)
		}
		observations = append(observations, results)
		if b.isUndone[i] {
			space.Undo()
			continue
		}
		programChanges, _ := space.Take()
		for _, c := range programChanges {
			bodies = append(bodies, string(c.Body))
		}
		changes = append(changes, programChanges...)
	}
	for i, c := range changes {
		if string(c.Body) != bodies[i] {
			panic("later programs have changed what an earlier one has written to " + string(c.Key))
		}
	}
	return observations, changes
}

// seedCollectionIDs makes the collection IDs of a program deterministic, so that every rerun draws the same ones.
func seedCollectionIDs(space *Space, programIndex int) {
	id := uint64(space.now)<<20 + uint64(programIndex)<<10
	space.DrawIDs(func() uint64 { id += 2; return id })
}

func runProgram(space *Space, program []step) (results []string) {
	for _, s := range program {
		results = append(results, applyStep(space, s))
	}
	return results
}

// Random programs must observe and store the same values as the model.
func TestRandomPrograms(t *testing.T) {
	testRandomPrograms(t, size.Choose[uint64](t, 100, 300))
}

func TestRandomProgramsWithPages(t *testing.T) {
	defer SmallPages(24, 64)()
	fieldNames = "xyzuvwopqrstklmnabcdefghij"
	defer func() { fieldNames = "xyz" }()
	seeds := size.Choose[uint64](t, 100, 600)
	testRandomPrograms(t, seeds)
}

var fieldNames = "xyz"

func testRandomPrograms(t *testing.T, seeds uint64) {
	for seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 0))
		c := &fakeStore{stored: make(map[string]Stored), now: 1000}
		want := make(model)
		for range 30 {
			// Time must advance, because seedCollectionIDs derives its IDs from it.
			c.now += 1 + int64(rng.IntN(20))
			for name, k := range want {
				if k.expires != 0 && k.expires <= c.now {
					delete(want, name)
				}
			}
			b := randomBatch(rng, c.now)
			known := make(map[string]bool)
			c.isKnown = func(name string) bool { return known[name] || seed%2 == 0 }
			space := c.space()
			observations, changes := b.run(space, func(missing [][]byte) {
				for _, name := range missing {
					known[string(name)] = true
				}
			})
			for i, program := range b.programs {
				nextModel := want.clone()
				for j, s := range program {
					if result := nextModel.applyStep(s, c.now); observations[i][j] != result && s.op != "set" {
						t.Fatalf("seed %d, time %d\n%s\n sees %q\nmodel %q", seed, c.now, formatPrograms(b, i, j), observations[i][j], result)
					}
				}
				if !b.isUndone[i] {
					want = nextModel
				}
			}
			checkReads(t, c, b, space, observations, changes)
			c.apply(t, changes)
			c.isKnown = nil
			c.checkPages(t)
			for _, name := range keyNames {
				if got, want := readContent(New(c, c.now).Key([]byte(string(name)))), want[string(name)]; got.String() != want.String() {
					t.Fatalf("seed %d: %c is stored as %s\nmodel %s\n%s", seed, name, got, want, formatPrograms(b, len(b.programs)-1, 99))
				}
			}
		}
	}
}

// formatPrograms formats the programs up to the given step.
func formatPrograms(r batch, lastProgram, lastStep int) string {
	var b strings.Builder
	for i := range lastProgram + 1 {
		fmt.Fprintf(&b, "program %d, undone %v\n", i, r.isUndone[i])
		for j, s := range r.programs[i] {
			if i < lastProgram || j <= lastStep {
				fmt.Fprintln(&b, "  ", s)
			}
		}
	}
	return b.String()
}

// checkReads checks that the results depend only on the keys that Reads returns. It changes all other keys and reruns
// the batch.
func checkReads(t *testing.T, c *fakeStore, b batch, space *Space, observations [][]string, changes []Change) {
	t.Helper()
	otherStore := &fakeStore{stored: make(map[string]Stored), now: c.now}
	for _, name := range keyNames {
		otherStore.stored[string(name)] = Stored{Version: 12345, Body: []byte("something else")}
	}
	for _, read := range space.Reads() {
		s := c.liveRecord(string(read.Key))
		if s.Version != read.Version {
			t.Fatalf("%s was read in version %d, not %d", read.Key, s.Version, read.Version)
		}
		if read.Presence && s.Version != 0 {
			// Only the key's existence was read, and it exists in the other store too.
			continue
		}
		otherStore.stored[string(read.Key)] = s
	}
	rerunObservations, rerunChanges := b.run(otherStore.space(), nil)
	if !reflect.DeepEqual(observations, rerunObservations) || !reflect.DeepEqual(changes, rerunChanges) {
		t.Fatalf("results depend on keys that are not in Reads:\n%v\n%v\n%+v\n%+v\n%s", observations, rerunObservations, changes, rerunChanges, formatPrograms(b, len(b.programs)-1, 99))
	}
}

type failingSource struct{}

func (failingSource) Load([]byte) (Stored, bool, error) {
	return Stored{}, false, errors.New("no leader")
}

func TestSourceFails(t *testing.T) {
	s := New(failingSource{}, 1)
	if s.Stopped() || s.Key([]byte("a")).Exists() || !s.Stopped() || s.Err() == nil || len(s.Missing()) != 0 {
		t.Errorf("after a failed load the error is %v, the stop flag is %v and the missing keys are %q; want an error and a stop", s.Err(), s.Stopped(), s.Missing())
	}
}

func TestTooMuchWork(t *testing.T) {
	const valueBytes = 64 << 10 // It needs no pages, which would add work of their own.
	c := &fakeStore{stored: map[string]Stored{"a": {Version: 1, Body: make([]byte, valueBytes)}}}
	s := New(c, 1)
	for range limits.RequestWorkBytesMax/valueBytes - 1 {
		s.Key([]byte("b")).SetBytes(s.Key([]byte("a")).Bytes(), 0)
	}
	if s.TooMuch() {
		t.Error("TooMuch is true at the limit")
	}
	s.Work(1)
	if !s.TooMuch() {
		t.Error("TooMuch is false above the limit")
	}
	s.Undo()
	if s.TooMuch() {
		t.Error("TooMuch is still true after Undo")
	}
}

// TestAStoppedProgramKeepsNoPartOfAString stops a program while it reads a large string. The next program of the batch
// must not mistake the loaded part for the whole string.
func TestAStoppedProgramKeepsNoPartOfAString(t *testing.T) {
	defer largestring.SmallPages(4, 3)()
	c := &fakeStore{stored: make(map[string]Stored)}
	s := c.space()
	s.Key([]byte("k")).SetBytes([]byte("a long string"), 0)
	changes, _ := s.Take()
	c.apply(t, changes)
	s = c.space()
	k := s.Key([]byte("k"))
	k.Exists()
	s.Work(limits.RequestWorkBytesMax)
	k.Bytes()
	s.Undo()
	if got := string(k.Bytes()); got != "a long string" {
		t.Errorf("the next program reads %q, want the whole string", got)
	}
}

func TestPublish(t *testing.T) {
	s := New(&fakeStore{}, 1)
	s.Publish(Message{Channel: []byte("c"), Payload: []byte("undone")})
	s.Undo()
	s.Publish(Message{Channel: []byte("c"), Payload: []byte("taken")})
	if _, published := s.Take(); len(published) != 1 || string(published[0].Payload) != "taken" {
		t.Errorf("Take returned the messages %v, want only the one that was not undone", published)
	}
	if _, published := s.Take(); published != nil {
		t.Errorf("a second Take returned the messages %v, want none", published)
	}
}

func TestMissingKeysAreListedOnce(t *testing.T) {
	s := New(&fakeStore{isKnown: func(string) bool { return false }}, 1)
	for range 3 {
		s.Key([]byte("a")).Exists()
		s.Key([]byte("b")).Hash().Put([]byte("f"), nil)
	}
	if missing := s.Missing(); !slices.EqualFunc(missing, []string{"a", "b"}, func(a []byte, b string) bool { return string(a) == b }) {
		t.Errorf("the missing keys are %q, want a and b once each", missing)
	}
}

// WATCH uses HasVersion to learn whether a key has changed. Writes by earlier programs of the same batch must count.
func TestHasVersion(t *testing.T) {
	c := &fakeStore{stored: map[string]Stored{"a": {Version: 7}}, now: 1}
	s := New(c, 1)
	a, b := s.Key([]byte("a")), s.Key([]byte("b"))
	// check compares key.HasVersion(version) with want.
	check := func(when string, key *Key, version uint64, want bool) {
		t.Helper()
		if key.HasVersion(version) != want {
			t.Errorf("%s, HasVersion of %s is %v", when, key.Name(), !want)
		}
	}
	check("at first", a, 7, true)
	check("at first", a, 8, false)
	check("at first", b, 0, true)
	a.SetBytes(nil, 0)
	check("after a write", a, 7, false)
	s.Undo()
	check("after Undo", a, 7, true)
	b.Set().Add([]byte("member"))
	b.Delete()
	s.Take()
	check("if it never existed", b, 0, true)
	a.Expire(5)
	s.Take()
	check("after Take", a, 7, false)
	if len(s.Reads()) != 2 {
		t.Errorf("there are %d reads, want 2, because the answer depends on both keys", len(s.Reads()))
	}
}

// A new string has no pages in the source, so the program must not ask for them. If it did, it would never finish: each
// rerun gives the string a new ID, and would ask for different pages.
func TestNewStringsAskForNoPages(t *testing.T) {
	c := &fakeStore{stored: make(map[string]Stored), isKnown: func(name string) bool { return !keyname.IsPage([]byte(name)) }}
	s := c.space()
	k := s.Key([]byte("k"))
	k.Overwrite(5_000_000, []byte("x"))
	k.Overwrite(3_000_000, []byte("y"))
	s.Take()
	k.Overwrite(1_000_000, []byte("z"))
	s.Undo()
	k.Overwrite(2_000_000, k.Part(2_000_000, 2_000_001))
	k.CopyTo(s.Key([]byte("l")))
	if missing := s.Missing(); len(missing) > 0 || string(s.Key([]byte("l")).Part(5_000_000, 5_000_001)) != "x" {
		t.Errorf("the missing keys are %q, want none, and a correct copy", missing)
	}
}
