package batches

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// The model of rights knows no commands, and does not use package access.

// right is what a pattern allows. As a demand, anyRight is met by both.
type right uint8

const (
	anyRight right = iota
	mayRead
	mayWrite
)

type modelPattern struct {
	text   string
	allows right
}

type modelSelector struct {
	databases uint16 // a bit for each
	patterns  []modelPattern
}

type modelUser struct {
	name      string
	selectors []modelSelector
	banned    string // a command that no selector has
	reads     marks  // of the keys that it may read, before anybody copies them
}

// globMatches knows only * and ?.
func globMatches(pattern, name string) bool {
	switch {
	case pattern == "":
		return name == ""
	case pattern[0] == '*':
		return globMatches(pattern[1:], name) || name != "" && globMatches(pattern, name[1:])
	}
	return name != "" && (pattern[0] == '?' || pattern[0] == name[0]) && globMatches(pattern[1:], name[1:])
}

func (s *modelSelector) has(r right, name string) bool {
	return slices.ContainsFunc(s.patterns, func(p modelPattern) bool { return p.allows&r == r && globMatches(p.text, name) })
}

// may reports whether the user has a right to a key, or to the owner of a page.
func (u *modelUser) may(r right, stored []byte) bool {
	db, name := keyname.Split(keyname.Owner(stored))
	return slices.ContainsFunc(u.selectors, func(s modelSelector) bool { return s.databases>>db&1 != 0 && s.has(r, string(name)) })
}

// rules are the arguments of ACL SETUSER.
func (u *modelUser) rules() []string {
	rules := []string{"on"}
	for i, s := range u.selectors {
		words := []string{"+@all", "allchannels"}
		if u.banned != "" {
			words = append(words, "-"+u.banned)
		}
		var databases []string
		for db := range keyname.Databases {
			if s.databases>>db&1 != 0 {
				databases = append(databases, strconv.Itoa(db))
			}
		}
		words = append(words, "db="+strings.Join(databases, ","))
		for _, p := range s.patterns {
			words = append(words, [...]string{"", "%R~", "%W~", "~"}[p.allows]+p.text)
		}
		if i > 0 {
			words = []string{"(" + strings.Join(words, " ") + ")"}
		}
		rules = append(rules, words...)
	}
	return rules
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

const everyDatabase = 1<<keyname.Databases - 1

func randomUser(rng *rand.Rand, name string) *modelUser {
	u := &modelUser{name: name, banned: pick(rng, "", "", "", "", "", "", "", "eval", "get", "del")}
	for range pick(rng, 1, 1, 2, 3) {
		s := modelSelector{databases: pick[uint16](rng, everyDatabase, everyDatabase, everyDatabase, 0b111, 0b011, 0b110, 0b001, 0b010)}
		texts := []string{"a:*", "b:*", "c:*", "*", "streams", pick(rng, "?:s", "*l", "a:?", "b:x", "*:z*")}
		rng.Shuffle(len(texts), func(i, j int) { texts[i], texts[j] = texts[j], texts[i] })
		for _, text := range texts[:1+rng.IntN(5)] {
			p := modelPattern{text, pick(rng, mayRead, mayWrite, mayRead|mayWrite, mayRead|mayWrite)}
			s.patterns = append(s.patterns, p)
			if p == (modelPattern{"*", mayRead | mayWrite}) { // no pattern may follow
				break
			}
		}
		u.selectors = append(u.selectors, s)
	}
	return u
}

// A mark is a number that only one key has at first. So it can also be a score, or the value of a counter.
const (
	markHead   = "7301"
	markDigits = 14
)

// marks has a bit for each key of the world.
type marks [4]uint64

func (m *marks) add(i int)      { m[i/64] |= 1 << (i % 64) }
func (m *marks) has(i int) bool { return m[i/64]>>(i%64)&1 != 0 }

func (m marks) or(o marks) marks  { return marks{m[0] | o[0], m[1] | o[1], m[2] | o[2], m[3] | o[3]} }
func (m marks) and(o marks) marks { return marks{m[0] & o[0], m[1] & o[1], m[2] & o[2], m[3] & o[3]} }

// world is the stored keys with which each round begins.
type world struct {
	stored map[string]keyspace.Stored
	keys   [][]byte       // without pages; the place of a key is the number of its mark
	byKey  map[string]int // places in keys
	byMark map[string]int
}

// foreign returns a key whose mark is in a text although it is not allowed there, "" if there is none.
func (w *world) foreign(text []byte, allowed marks) string {
	for {
		at := bytes.Index(text, []byte(markHead))
		if at < 0 || at+markDigits > len(text) {
			return ""
		}
		if i, is := w.byMark[string(text[at:at+markDigits])]; is && !allowed.has(i) {
			return keyText(w.keys[i])
		}
		text = text[at+len(markHead):]
	}
}

func keyText(stored []byte) string {
	db, name := keyname.Split(keyname.Owner(stored))
	if keyname.IsPage(stored) {
		return fmt.Sprintf("a page of %q in database %d", name, db)
	}
	return fmt.Sprintf("%q in database %d", name, db)
}

// witness is a source that records what it is asked for.
type witness struct {
	*world
	loaded [][]byte // by the current program
	listed bool
}

func (x *witness) Load(name []byte) (keyspace.Stored, bool, error) {
	x.loaded = append(x.loaded, name)
	return x.stored[string(name)], true, nil
}

func (x *witness) List(prefix []byte) (names [][]byte, known bool) {
	x.listed = true
	for _, name := range x.keys {
		if bytes.HasPrefix(name, prefix) && keyname.Reserved(name) == keyname.Reserved(prefix) {
			names = append(names, name)
		}
	}
	return names, true
}

// judge follows the programs of one space. A user may copy a mark to a key that it may write, where others may read it.
type judge struct {
	*witness
	seen   marks            // of the keys that were loaded so far
	copied map[string]marks // that a key may have besides its own
}

// fault says which right a program has gone without, "" if none.
func (j *judge) fault(u *modelUser, p *Program) string {
	for _, name := range j.loaded {
		if !u.may(anyRight, name) {
			return "it has loaded " + keyText(name)
		}
		if i, is := j.byKey[string(name)]; is {
			j.seen.add(i)
		}
	}
	visible := u.reads
	for name, m := range j.copied {
		if u.may(mayRead, []byte(name)) {
			visible = visible.or(m)
		}
	}
	if key := j.foreign([]byte(p.Answer.Message), visible); key != "" {
		return "its refusal tells of " + key
	}
	for _, r := range p.Answer.Results {
		if key := j.foreign(r.Value, visible); key != "" {
			return "its reply tells of " + key
		}
	}
	for _, c := range p.changes {
		owner := string(keyname.Owner(c.Key))
		allowed := visible
		if c.Kind != keyspace.KindReceipt { // a receipt is not part of its key
			if !u.may(mayWrite, c.Key) {
				return "it has changed " + keyText(c.Key)
			}
			j.copied[owner] = j.copied[owner].or(visible.and(j.seen))
			allowed = allowed.or(j.copied[owner])
			if i, is := j.byKey[owner]; is {
				allowed.add(i)
			}
		}
		if key := j.foreign(c.Body, allowed); key != "" {
			return "it has copied from " + key + " to " + keyText(c.Key)
		}
	}
	return ""
}
