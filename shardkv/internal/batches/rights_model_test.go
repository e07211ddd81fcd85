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

// This file models rights without any knowledge of commands, and independently of package access.

// right is the access that a pattern allows. If anyRight is required, either mayRead or mayWrite is enough.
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
	// databases has one bit for each database.
	databases uint16
	patterns  []modelPattern
}

type modelUser struct {
	name      string
	selectors []modelSelector
	// bannedCommand is a command that no selector allows.
	bannedCommand string
	// readableMarks holds the marks (unique numbers in values; see markHead) of the keys that the user may read. It
	// ignores marks that programs copy later.
	readableMarks marks
}

// globMatches matches a name against a pattern. It supports only * and ?.
func globMatches(pattern, name string) bool {
	switch {
	case pattern == "":
		return name == ""
	case pattern[0] == '*':
		if globMatches(pattern[1:], name) {
			return true
		}
		return name != "" && globMatches(pattern, name[1:])
	}
	return name != "" && (pattern[0] == '?' || pattern[0] == name[0]) && globMatches(pattern[1:], name[1:])
}

func (s *modelSelector) has(r right, name string) bool {
	return slices.ContainsFunc(s.patterns, func(p modelPattern) bool { return p.allows&r == r && globMatches(p.text, name) })
}

// hasRight reports whether the user has a right to a key. For a page, it checks the key that owns the page.
func (u *modelUser) hasRight(r right, stored []byte) bool {
	db, name := keyname.Split(keyname.Owner(stored))
	return slices.ContainsFunc(u.selectors, func(s modelSelector) bool { return s.databases>>db&1 != 0 && s.has(r, string(name)) })
}

// rules returns the user's arguments for ACL SETUSER.
func (u *modelUser) rules() []string {
	rules := []string{"on"}
	for i, s := range u.selectors {
		words := []string{"+@all", "allchannels"}
		if u.bannedCommand != "" {
			words = append(words, "-"+u.bannedCommand)
		}
		var databases []string
		for db := range keyname.DatabaseCount {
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

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

const everyDatabase = 1<<keyname.DatabaseCount - 1

func randomUser(rng *rand.Rand, name string) *modelUser {
	u := &modelUser{name: name, bannedCommand: pick(rng, "", "", "", "", "", "", "", "eval", "get", "del")}
	for range pick(rng, 1, 1, 2, 3) {
		s := modelSelector{databases: pick[uint16](rng, everyDatabase, everyDatabase, everyDatabase, 0b111, 0b011, 0b110, 0b001, 0b010)}
		texts := []string{"a:*", "b:*", "c:*", "*", "streams", pick(rng, "?:s", "*l", "a:?", "b:x", "*:z*")}
		rng.Shuffle(len(texts), func(i, j int) { texts[i], texts[j] = texts[j], texts[i] })
		for _, text := range texts[:1+rng.IntN(5)] {
			p := modelPattern{text, pick(rng, mayRead, mayWrite, mayRead|mayWrite, mayRead|mayWrite)}
			s.patterns = append(s.patterns, p)
			// ACL rules allow no pattern after this one.
			if p == (modelPattern{"*", mayRead | mayWrite}) {
				break
			}
		}
		u.selectors = append(u.selectors, s)
	}
	return u
}

// A mark is a unique number that initially occurs in only one key, so that the test can detect leaks. As a number, it
// can also be a score or the value of a counter.
const (
	markHead   = "7301"
	markDigits = 14
)

// marks is a set of marks, with one bit for each key of the world.
type marks [4]uint64

func (m *marks) add(i int)      { m[i/64] |= 1 << (i % 64) }
func (m *marks) has(i int) bool { return m[i/64]>>(i%64)&1 != 0 }

func (m marks) or(o marks) marks  { return marks{m[0] | o[0], m[1] | o[1], m[2] | o[2], m[3] | o[3]} }
func (m marks) and(o marks) marks { return marks{m[0] & o[0], m[1] & o[1], m[2] & o[2], m[3] & o[3]} }

// world holds the stored keys with which each round begins.
type world struct {
	stored map[string]keyspace.Stored
	// keys holds all keys except pages. A key's index is also the bit of its mark.
	keys [][]byte
	// byKey and byMark map to indexes in keys.
	byKey  map[string]int
	byMark map[string]int
}

// leakedKey returns a key whose mark occurs in text but is not in allowedMarks. It returns "" if there is none.
func (w *world) leakedKey(text []byte, allowedMarks marks) string {
	for {
		offset := bytes.Index(text, []byte(markHead))
		if offset < 0 || offset+markDigits > len(text) {
			return ""
		}
		if i, ok := w.byMark[string(text[offset:offset+markDigits])]; ok && !allowedMarks.has(i) {
			return keyText(w.keys[i])
		}
		text = text[offset+len(markHead):]
	}
}

func keyText(stored []byte) string {
	db, name := keyname.Split(keyname.Owner(stored))
	if keyname.IsPage(stored) {
		return fmt.Sprintf("a page of %q in database %d", name, db)
	}
	return fmt.Sprintf("%q in database %d", name, db)
}

// recordingSource is a source that records which keys are loaded, and whether keys are listed.
type recordingSource struct {
	*world
	// loadedNames holds the names that the current program has loaded.
	loadedNames [][]byte
	hasListed   bool
}

func (x *recordingSource) Load(name []byte) (keyspace.Stored, bool, error) {
	x.loadedNames = append(x.loadedNames, name)
	return x.stored[string(name)], true, nil
}

func (x *recordingSource) List(prefix []byte) (names [][]byte, known bool) {
	x.hasListed = true
	for _, name := range x.keys {
		if bytes.HasPrefix(name, prefix) && keyname.IsReserved(name) == keyname.IsReserved(prefix) {
			names = append(names, name)
		}
	}
	return names, true
}

// rightsChecker checks the programs that run on one keyspace.Space. A user may copy a mark to a key that it can write,
// and other users may then read the mark there.
type rightsChecker struct {
	*recordingSource
	// loadedMarks holds the marks of the keys loaded so far.
	loadedMarks marks
	// copiedMarks holds the marks that each key may contain besides its own.
	copiedMarks map[string]marks
}

// violation describes how a program has exceeded its user's rights. It returns "" if the program has not.
func (checker *rightsChecker) violation(u *modelUser, p *Program) string {
	for _, name := range checker.loadedNames {
		if !u.hasRight(anyRight, name) {
			return "it has loaded " + keyText(name)
		}
		if i, ok := checker.byKey[string(name)]; ok {
			checker.loadedMarks.add(i)
		}
	}
	visibleMarks := u.readableMarks
	for name, m := range checker.copiedMarks {
		if u.hasRight(mayRead, []byte(name)) {
			visibleMarks = visibleMarks.or(m)
		}
	}
	if key := checker.leakedKey([]byte(p.Answer.Message), visibleMarks); key != "" {
		return "its refusal leaks " + key
	}
	for _, r := range p.Answer.Results {
		if key := checker.leakedKey(r.Value, visibleMarks); key != "" {
			return "its reply leaks " + key
		}
	}
	for _, c := range p.changes {
		owner := string(keyname.Owner(c.Key))
		allowedMarks := visibleMarks
		// A receipt does not count as a change to its key.
		if c.Kind != keyspace.KindReceipt {
			if !u.hasRight(mayWrite, c.Key) {
				return "it has changed " + keyText(c.Key)
			}
			checker.copiedMarks[owner] = checker.copiedMarks[owner].or(visibleMarks.and(checker.loadedMarks))
			allowedMarks = allowedMarks.or(checker.copiedMarks[owner])
			if i, ok := checker.byKey[owner]; ok {
				allowedMarks.add(i)
			}
		}
		if key := checker.leakedKey(c.Body, allowedMarks); key != "" {
			return "it has copied from " + key + " to " + keyText(c.Key)
		}
	}
	return ""
}
