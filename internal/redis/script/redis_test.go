package script

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// database is an in-memory database that runs scripts and commands one after another.
type database struct {
	stored map[string]keyspace.Stored
	writes uint64
	random *rand.Rand
}

func newDatabase() *database {
	return &database{stored: make(map[string]keyspace.Stored), random: rand.New(rand.NewPCG(1, 2))}
}

// Load implements keyspace.Source.
func (d *database) Load(name []byte) (keyspace.Stored, bool, error) {
	return d.stored[string(name)], true, nil
}

// List implements keyspace.Lister.
func (d *database) List(prefix []byte) (names [][]byte, known bool) {
	for name := range d.stored {
		if strings.HasPrefix(name, string(prefix)) {
			names = append(names, []byte(name))
		}
	}
	return names, true
}

// run calls runScript, and stores the script's changes unless runScript returns true to have them undone.
func (d *database) run(runScript func(env *commands.Env) (reply.Reply, bool)) reply.Reply {
	space := keyspace.New(d, time.Now().UnixMilli())
	r, undo := runScript(&commands.Env{Space: space, Random: d.random})
	if undo {
		space.Undo()
	}
	changes, _ := space.Take()
	for _, c := range changes {
		d.writes++
		old := d.stored[string(c.Key)]
		switch {
		case c.Deleted:
			delete(d.stored, string(c.Key))
		case c.Expiry:
			old.Expires = c.Expires
			d.stored[string(c.Key)] = old
		default:
			d.stored[string(c.Key)] = keyspace.Stored{Version: d.writes, Expires: c.Expires, Kind: c.Kind, Body: c.Body}
		}
	}
	return r
}

// eval runs a script as EVAL or EVAL_RO does.
func (d *database) eval(o Options, source string, keys, args []string) reply.Reply {
	return d.run(func(env *commands.Env) (reply.Reply, bool) {
		s, fault := Compile(source)
		if fault != "" {
			return reply.Error(fault), false
		}
		return s.Run(env, bytesOf(keys), bytesOf(args), o)
	})
}

func bytesOf(list []string) [][]byte {
	b := make([][]byte, len(list))
	for i, s := range list {
		b[i] = []byte(s)
	}
	return b
}

// likeRedis runs scripts both locally and on a real Redis, in RESP2 and RESP3. Each gets the key "k" and the
// arguments "a" and "7". All replies must be equal, byte for byte.
func likeRedis(t *testing.T, scripts ...string) {
	t.Helper()
	redis := redistest.Start(t)
	for _, resp3 := range []bool{false, true} {
		db := newDatabase()
		redis.Do(t, "flushall")
		if resp3 {
			redis.Do(t, "hello", "3")
		}
		for _, s := range scripts {
			want := redis.Do(t, "eval", s, "1", "k", "a", "7")
			got := redistest.EncodeReply(db.eval(Options{}, s, []string{"k"}, []string{"a", "7"}), resp3)
			if got != want {
				t.Errorf("RESP3 %v: %s\n got %q\nwant %q", resp3, s, got, want)
			}
		}
	}
}

// lines splits s into one-line scripts.
func lines(s string) []string {
	var list []string
	for line := range strings.Lines(s) {
		line = strings.TrimSpace(line)
		if line != "" {
			list = append(list, line)
		}
	}
	return list
}
