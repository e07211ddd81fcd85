package lockqueue

import (
	"bytes"
	"cmp"
	"strconv"
	"strings"
)

const (
	idBytes    = 26
	idAlphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"

	taggedSuffix = "/lock/"
	// untaggedSuffix differs from taggedSuffix, so that the names "a" and "a{a}" have different keys.
	untaggedSuffix = ".lock/"
)

const (
	// ValueBytesMax limits Place.Value. It keeps a lock's queue small, which matters because the node reads the queue for
	// each waiter.
	ValueBytesMax = 4 << 10
	// EncodedBytesMax limits the result of Place.Encode.
	EncodedBytesMax = len("018446744073709551615 ") + ValueBytesMax
)

// Prefix returns the common prefix of a lock's keys. It returns false if braces in the name prevent a valid hash tag.
func Prefix(name string) (prefix string, valid bool) {
	if hasTag(name) {
		return name + taggedSuffix, true
	}
	prefix = name + "{" + name + "}" + untaggedSuffix
	return prefix, hasTag(prefix)
}

func hasTag(name string) bool {
	_, rest, _ := strings.Cut(name, "{")
	return strings.IndexByte(rest, '}') > 0
}

// NewKey returns the key for a new place. randomText must come from crypto/rand.Text.
func NewKey(prefix, randomText string) string { return prefix + randomText[:idBytes] }

// IsPlace reports whether a key and its value look like a place in the queue of some lock.
func IsPlace(key string, value []byte) bool {
	if !IsKey(key) {
		return false
	}
	_, valid := decode(value)
	return valid
}

// IsKey reports whether NewKey can have returned a key. State machines depend on the result, so it must not change.
func IsKey[K string | []byte](key K) bool {
	prefixBytes := len(key) - idBytes
	if prefixBytes <= 0 || key[prefixBytes-1] != '/' {
		return false
	}
	prefix := string(key[:prefixBytes])
	name, found := strings.CutSuffix(prefix, taggedSuffix)
	if !found {
		name, found = strings.CutSuffix(prefix, "}"+untaggedSuffix)
		if !found {
			return false
		}
		name = name[:len(name)/2]
	}
	wantPrefix, valid := Prefix(name)
	return valid && wantPrefix == prefix && strings.Trim(string(key[prefixBytes:]), idAlphabet) == ""
}

// Place is one entry in a lock's queue. It is stored as a key. Its owner is a client that holds the lock or waits for it.
// Tokens order the places, and the lowest holds the lock.
type Place struct {
	Token uint64
	// Claimed is true if the owner has learned that it holds the lock.
	Claimed bool
	Value   []byte
}

// Encode returns the value of the place's key.
func (p Place) Encode() []byte {
	var b []byte
	if !p.Claimed {
		b = append(b, '0')
	}
	b = strconv.AppendUint(b, p.Token, 10)
	return append(append(b, ' '), p.Value...)
}

func decode(stored []byte) (p Place, valid bool) {
	number, value, found := bytes.Cut(stored, []byte(" "))
	if !found {
		return Place{}, false
	}
	token, err := strconv.ParseUint(string(number), 10, 64)
	if err != nil {
		return Place{}, false
	}
	return Place{Token: token, Claimed: len(number) == 1 || number[0] != '0', Value: value}, true
}

// MinToken is the lowest possible token. A Search with BeforeToken set to MinToken finds the first place.
const MinToken = 1

// Search finds the place with the highest token that is less than BeforeToken. If there is none, it finds the
// first place. It can run in stages: search each part of a queue, and then search the places that were found. The
// result is the same as that of one search of the whole queue.
type Search struct {
	// PrefixBytes is the length of the lock's prefix.
	PrefixBytes int
	BeforeToken uint64
	// Best is the best place so far. Its Token is 0 if there is none.
	Best Place
}

// Offer considers a key that has the lock's prefix, and reports whether it is the best place so far. keyBytes is the
// length of the key's name. Offer ignores keys that are not places of this lock, such as those of another lock whose
// name begins with the prefix.
func (s *Search) Offer(keyBytes int, value []byte, version uint64) (isBest bool) {
	p, valid := decode(value)
	p.Token = cmp.Or(p.Token, version)
	switch bestToken := s.Best.Token; {
	case !valid || keyBytes != s.PrefixBytes+idBytes:
	case bestToken == 0:
		isBest = true
	case bestToken < s.BeforeToken:
		isBest = bestToken < p.Token && p.Token < s.BeforeToken
	default:
		isBest = p.Token < bestToken
	}
	if isBest {
		s.Best = p
	}
	return isBest
}
