package commands

import (
	"bytes"
	"cmp"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// localDB is an in-memory database that runs commands one after another.
type localDB struct {
	stored map[string]keyspace.Stored
	writes uint64
	random *rand.Rand
	db     int
	resp3  bool
	// usedKeys lists the keys that the last command read. The method violation adds those that it changed.
	usedKeys []string
	// hasListedKeys is true if the last command listed the names of keys.
	hasListedKeys bool

	// now is the time in Unix milliseconds, or 0 to use the real clock.
	now int64
}

func newLocal() *localDB {
	return &localDB{stored: make(map[string]keyspace.Stored), random: rand.New(rand.NewPCG(1, 2))}
}

func (l *localDB) time() int64 { return cmp.Or(l.now, time.Now().UnixMilli()) }

// Load implements keyspace.Source.
func (l *localDB) Load(name []byte) (keyspace.Stored, bool, error) {
	if !keyname.IsHidden(name) {
		l.usedKeys = append(l.usedKeys, string(name))
	}
	s := l.stored[string(name)]
	if s.Expires != 0 && s.Expires <= l.time() {
		s = keyspace.Stored{}
	}
	return s, true, nil
}

// List implements keyspace.Lister.
func (l *localDB) List(prefix []byte) (names [][]byte, known bool) {
	l.hasListedKeys = true
	for name := range l.stored {
		if strings.HasPrefix(name, string(prefix)) && keyname.IsReserved([]byte(name)) == keyname.IsReserved(prefix) {
			names = append(names, []byte(name))
		}
	}
	slices.SortFunc(names, bytes.Compare)
	return names, true
}

// do runs a single command in its own Space, stores its changes, and returns the encoded reply.
func (l *localDB) do(args ...string) string {
	bytes := make([][]byte, len(args))
	for i, a := range args {
		bytes[i] = []byte(a)
	}
	l.usedKeys, l.hasListedKeys = nil, false
	space := keyspace.New(l, l.time())
	space.Select(l.db)
	env := &Env{Space: space, Random: l.random}
	r := Run(env, bytes)
	changes, _ := space.Take()
	if violation := l.violation(bytes, r, changes); violation != "" {
		panic(strings.Join(args, " ") + ": " + violation)
	}
	l.db = space.Database()
	l.store(changes)
	return redistest.EncodeReply(r, l.resp3)
}

func (l *localDB) store(changes []keyspace.Change) {
	for _, c := range changes {
		l.writes++
		old := l.stored[string(c.Key)]
		switch {
		case c.Deleted:
			delete(l.stored, string(c.Key))
		case c.Expiry:
			old.Expires = c.Expires
			l.stored[string(c.Key)] = old
		default:
			l.stored[string(c.Key)] = keyspace.Stored{Version: l.writes, Expires: c.Expires, Kind: c.Kind, Body: c.Body}
		}
	}
}

// violation checks the invariants that hold for every command, and describes the first violation. It returns "" if
// there is none.
func (l *localDB) violation(args [][]byte, r reply.Reply, changes []keyspace.Change) string {
	c := catalog.FindAtLeader(args)
	if c == nil {
		return ""
	}
	keys, ok := c.KeysOf(args)
	switch {
	case r.IsError() && len(changes) > 0:
		return "it fails, and has changed a key"
	case c.Reads() && len(changes) > 0:
		return "the catalog calls it read-only, but it has changed a key"
	case !ok && !r.IsError():
		return "it succeeds with arguments that are wrong for KeysOf"
	}
	// SORT patterns and listings use keys that the arguments do not name.
	if strings.HasPrefix(c.Name, "sort") || l.hasListedKeys {
		return ""
	}
	changes = slices.DeleteFunc(slices.Clone(changes), func(c keyspace.Change) bool { return c.Page })
	for _, change := range changes {
		l.usedKeys = append(l.usedKeys, string(change.Key))
	}
	declaredKeys := c.Others(args)
	for _, i := range keys {
		declaredKeys = append(declaredKeys, keyname.InDatabase(l.db, args[i]))
	}
	for _, name := range l.usedKeys {
		if ok && !slices.ContainsFunc(declaredKeys, func(key []byte) bool { return string(key) == name }) {
			return "it uses " + name + ", which KeysOf does not return"
		}
	}
	return ""
}

// words splits a line of a script. <sp>, <nl> and <empty> stand for a space, a line end and an empty
// argument.
func words(line string) []string {
	args := strings.Fields(line)
	for i := range args {
		args[i] = strings.NewReplacer("<sp>", " ", "<nl>", "\n", "<empty>", "").Replace(args[i])
	}
	return args
}

// likeRedis runs the lines of a script both locally and on a real Redis, in RESP2 and RESP3. All replies must
// match according to redistest.SameReplies.
func likeRedis(t *testing.T, script string) {
	t.Helper()
	redis := redistest.Start(t)
	for _, resp3 := range []bool{false, true} {
		local, start := newLocal(), time.Now()
		local.resp3 = resp3
		redis.Do(t, "flushall")
		if resp3 {
			redis.Do(t, "hello", "3")
		}
		for _, line := range strings.Split(script, "\n") {
			args := words(line)
			if len(args) == 0 {
				continue
			}
			if want, got := redis.Do(t, args...), local.do(args...); !redistest.SameReplies(args, got, want, start) {
				t.Errorf("RESP3 %v: %s\n got %q\nwant %q", resp3, strings.TrimSpace(line), got, want)
			}
		}
	}
}
