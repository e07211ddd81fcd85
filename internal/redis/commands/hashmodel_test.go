package commands

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// modelHashes is a model of hashes that removes expired data immediately. Its keys are the names as they are stored.
type modelHashes map[string]modelHash

type modelHash struct {
	expires int64
	fields  map[string]modelField
}

type modelField struct{ value, expires int64 }

// withoutExpired returns a copy without the data that has expired by now.
func (m modelHashes) withoutExpired(now int64) modelHashes {
	live := make(modelHashes)
	for name, h := range m {
		h.fields = maps.Clone(h.fields)
		maps.DeleteFunc(h.fields, func(_ string, f modelField) bool { return f.expires != 0 && f.expires <= now })
		if len(h.fields) > 0 && (h.expires == 0 || h.expires > now) {
			live[name] = h
		}
	}
	return live
}

// apply applies a command of hashGrammar to the model. It returns the expected reply in the format of flatten.
func (m modelHashes) apply(args []string, now int64) (want string) {
	key, number := args[1], func(i int) int64 { n, _ := strconv.ParseInt(args[i], 10, 64); return n }
	h, exists := m[key]
	if !exists {
		h.fields = make(map[string]modelField)
	}
	boolReply := func(b bool) string { return map[bool]string{false: "0", true: "1"}[b] }
	switch args[0] {
	case "hset":
		_, existed := h.fields[args[2]]
		h.fields[args[2]], want = modelField{value: number(3)}, boolReply(!existed)
	case "hincrby":
		f := h.fields[args[2]]
		f.value += number(3)
		h.fields[args[2]], want = f, fmt.Sprint(f.value)
	case "hdel":
		_, existed := h.fields[args[2]]
		delete(h.fields, args[2])
		want = boolReply(existed)
	case "hsetex":
		for i := 6; i < len(args); i += 2 {
			f := modelField{number(i + 1), h.fields[args[i]].expires}
			if args[2] == "px" {
				f.expires = now + number(3)
			} else if args[2] == "xx" && !exists {
				return "0"
			}
			h.fields[args[i]], want = f, "1"
		}
	case "hpexpire", "hpersist":
		name := args[len(args)-1]
		f, existed := h.fields[name]
		switch {
		case !existed:
			return "-2"
		case args[0] == "hpersist" && f.expires == 0:
			return "-1"
		case args[0] == "hpersist":
			f.expires, want = 0, "1"
		default:
			f.expires = now + number(2)
			want = map[bool]string{false: "1", true: "2"}[number(2) == 0]
		}
		h.fields[name] = f
	case "pexpire":
		h.expires = now + number(2)
		want = boolReply(exists)
	case "del":
		h, want = modelHash{}, boolReply(exists)
	case "copy", "renamenx", "move":
		dst := args[2]
		if args[0] == "move" {
			dst = string(keyname.InDatabase(1, []byte(key)))
		}
		_, dstExists := m[dst]
		switch {
		case !exists && args[0] == "renamenx":
			return errNoSuchKey
		case !exists, dstExists && args[0] != "copy":
			return "0"
		}
		m[dst], want = h, "1"
		if args[0] != "copy" {
			h = modelHash{}
		}
	case catalog.Sweep:
		want = "OK"
	}
	m[key] = h
	return want
}

var hashGrammar = grammar{
	"COMMAND": {"SET", "SET", "SET", "hset KEY FIELD VALUE", "hincrby KEY FIELD VALUE", "hdel KEY FIELD", "hdel KEY FIELD", "hpexpire KEY MS fields 1 FIELD",
		"hpersist KEY fields 1 FIELD", "hsweep KEY", "WHOLE"},
	"SET":   {"hsetex KEY px 1MS fields 1 PAIR", "hsetex KEY px 1MS fields 4 PAIR PAIR PAIR PAIR", "hsetex KEY xx keepttl fields 1 PAIR"},
	"WHOLE": {"pexpire KEY 2MS", "pexpire KEY 2MS", "del KEY", "copy g h replace", "copy h g replace", "renamenx g h", "renamenx h g", "move KEY 1"},
	"KEY":   {"g", "h"},
	"PAIR":  {"FIELD VALUE"},
	"VALUE": {"1", "22", "333333333333333"},
	"MS":    {"0", "1", "5", "9", "20", "21", "50"},
}

// flatten flattens a reply into a list of its strings and numbers.
func flatten(r reply.Reply) (items []string) {
	for _, e := range r.Elems {
		items = append(items, flatten(e)...)
	}
	for _, b := range r.List {
		items = append(items, string(b))
	}
	switch {
	case r.Kind == reply.KindInt || r.Kind == reply.KindBool:
		return []string{fmt.Sprint(r.N)}
	case r.Text != "" || r.Data != nil:
		return []string{r.Text + string(r.Data)}
	}
	return items
}

// hashProgram runs commands together in one Space, as a transaction does, and records the replies that differ from
// the model's.
type hashProgram struct {
	env        *Env
	mismatches []string
}

func (p *hashProgram) do(args ...string) []string {
	var bytes [][]byte
	for _, a := range args {
		bytes = append(bytes, []byte(a))
	}
	return flatten(Run(p.env, bytes))
}

func (p *hashProgram) checkEqual(label string, got []string, want ...string) {
	if !slices.Equal(got, want) {
		p.mismatches = append(p.mismatches, fmt.Sprintf("%s: got %q, want %q", label, got, want))
	}
}

func (p *hashProgram) checkReply(line string, want ...string) {
	p.checkEqual(line, p.do(words(line)...), want...)
}

func sortedPairs(list []string) (pairs []string) {
	for pair := range slices.Chunk(list, 2) {
		pairs = append(pairs, strings.Join(pair, "="))
	}
	slices.Sort(pairs)
	return pairs
}

// checkReads reads a hash with several commands, and compares the replies with h. names lists all possible fields.
func (p *hashProgram) checkReads(key string, h modelHash, names []string) {
	var list, expiries, scannedItems []string
	for _, name := range names {
		f, exists := h.fields[name]
		switch {
		case !exists:
			f.expires = fieldAbsent
		case f.expires == 0:
			f.expires = fieldPermanent
		}
		expiries = append(expiries, fmt.Sprint(f.expires))
		if exists {
			list = append(list, name, fmt.Sprint(f.value))
		}
	}
	pairs := sortedPairs(list)
	p.checkReply("hlen "+key, fmt.Sprint(len(pairs)))
	p.checkReply("exists "+key, fmt.Sprint(min(len(pairs), 1)))
	p.checkReply(fmt.Sprint("hpexpiretime ", key, " fields ", len(names), " ", strings.Join(names, " ")), expiries...)
	p.checkEqual("hgetall "+key, sortedPairs(p.do("hgetall", key)), pairs...)
	for page := p.do("hscan", key, "0"); ; page = p.do("hscan", key, page[0]) {
		scannedItems = append(scannedItems, page[1:]...)
		if page[0] == "0" || p.env.Space.IsSpeculative() {
			break
		}
	}
	p.checkEqual("hscan "+key, sortedPairs(scannedItems), pairs...)
	drawnPairs := slices.DeleteFunc(slices.Compact(sortedPairs(p.do("hrandfield", key, "3", "withvalues"))), func(s string) bool { return !slices.Contains(pairs, s) })
	p.checkEqual("fields of hrandfield "+key, []string{fmt.Sprint(len(drawnPairs))}, fmt.Sprint(min(3, len(pairs))))
	if len(pairs) > 0 {
		p.checkReply("pexpiretime "+key, map[bool]string{false: fmt.Sprint(h.expires), true: "-1"}[h.expires == 0])
	}
	if p.env.Space.Database() == 0 {
		p.checkReply("sort list"+key+" by *->"+names[0]+" get *->"+names[0], strings.Join(p.do("hget", key, names[0]), ""))
	}
}

// run runs the commands and then checks the resulting hashes. It returns the updated model. The number of commands
// selects which hashes are checked, so that a rerun of a program reads the same keys.
func (p *hashProgram) run(m modelHashes, lines, names []string) modelHashes {
	now := p.env.Space.Now()
	for _, line := range lines {
		p.checkReply(line, m.apply(words(line), now))
		m = m.withoutExpired(now)
	}
	key := []string{"g", "h"}[len(lines)%2]
	p.checkReads(key, m[key], names)
	if len(lines) == 0 {
		p.env.Space.Select(1)
		p.checkReads(key, m[string(keyname.InDatabase(1, []byte(key)))], names)
		p.env.Space.Select(0)
	}
	if dump := p.do("dump", key); len(lines) == 1 && len(dump) == 1 {
		p.do("restore", "r", "0", dump[0], "replace")
		p.do("rpush", "listr", "r")
		p.checkReads("r", modelHash{fields: m[key].fields}, names)
		p.do("del", "listr")
	}
	return m
}

// lazySource returns only the keys in fetched. If fetched is nil, it returns all keys.
type lazySource struct {
	*localDB
	fetched map[string]bool
}

func (f lazySource) Load(name []byte) (keyspace.Stored, bool, error) {
	if f.fetched != nil && !f.fetched[string(name)] {
		return keyspace.Stored{}, false, nil
	}
	return f.localDB.Load(name)
}

// TestFieldsExpireAsInAModel runs batches of programs while time passes. Some programs have to fetch pages and rerun,
// and some are undone.
func TestFieldsExpireAsInAModel(t *testing.T) {
	useSmallPages(t)
	for seed, fields := range []int{2, 2, 4, 4, 12, 12, 60, 60} {
		rng := rand.New(rand.NewPCG(uint64(seed), 0))
		g, local, m := maps.Clone(hashGrammar), newLocalWithStoppedClock(), make(modelHashes)
		for i := range fields {
			// Some names are long enough to need their own pages.
			g["FIELD"] = append(g["FIELD"], fmt.Sprint("f", i, strings.Repeat("x", 25*(i%5/3))))
		}
		local.replay(t, "rpush listg g => :1\n rpush listh h => :1")
		for range 200 {
			local.now += rng.Int64N(int64(2 + 80/fields))
			source := lazySource{localDB: local}
			if seed%2 == 1 {
				source.fetched = make(map[string]bool)
			}
			env := &Env{Space: keyspace.New(source, local.now), Random: local.random}
			env.Space.DrawIDs(local.random.Uint64)
			for range 1 + rng.IntN(3) {
				lines := make([]string, rng.IntN(5))
				for i := range lines {
					lines[i] = g.line(rng)
				}
				p := hashProgram{env: env}
				next := p.run(m.withoutExpired(local.now), lines, g["FIELD"])
				for env.Space.IsSpeculative() {
					for _, name := range env.Space.Missing() {
						source.fetched[string(name)] = true
					}
					env.Space.Undo()
					p.mismatches = nil
					next = p.run(m.withoutExpired(local.now), lines, g["FIELD"])
				}
				if len(lines) == 0 && len(env.Space.Changes()) > 0 {
					p.mismatches = append(p.mismatches, "reads have changed a key")
				}
				if len(p.mismatches) > 0 || env.Space.Stopped() {
					t.Fatalf("seed %d at %d, stopped %v: %q\n%s", seed, local.now, env.Space.Stopped(), lines, strings.Join(p.mismatches, "\n"))
				}
				if rng.IntN(5) == 0 {
					env.Space.Undo()
					continue
				}
				env.Space.Take()
				m = next
			}
			local.store(env.Space.Net())
			checkSwept(t, local, []string{"g", "h"}[rng.IntN(2)], m.withoutExpired(local.now))
		}
	}
}

// checkSwept checks the record that a sweep would leave. The key must exist exactly if it has fields. If any of them
// expire, the last 8 bytes of the record must hold the earliest expiry.
func checkSwept(t *testing.T, local *localDB, key string, m modelHashes) {
	t.Helper()
	sweptDB := newLocalWithStoppedClock()
	sweptDB.now, sweptDB.stored = local.now, maps.Clone(local.stored)
	sweptDB.do(catalog.Sweep, key)
	stored, _, _ := sweptDB.Load([]byte(key))
	var got, want string
	if stored.Kind&keyspace.FlagTimed != 0 {
		got = fmt.Sprintf("%x", stored.Body[len(stored.Body)-8:])
	}
	for _, f := range m[key].fields {
		if expiry := fmt.Sprintf("%016x", f.expires); f.expires != 0 && (want == "" || expiry < want) {
			want = expiry
		}
	}
	if _, exists := m[key]; got != want || exists != (stored.Version != 0) {
		t.Fatalf("at %d, a sweep of %s leaves version %d and the expiry %q, want %q: %v", local.now, key, stored.Version, got, want, m[key])
	}
}
