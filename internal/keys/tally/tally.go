package tally

import (
	"bytes"
	"cmp"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// The limits of a query.
const (
	LimitDefault = 20
	LimitMax     = 200
	// NameBytesMax limits the prefix of a query, and the names of the largest keys.
	NameBytesMax = 1024
)

// A class is a Redis database, or all virtual etcds. Each class is either read completely or sampled.
const (
	EtcdClass  = keyname.DatabaseCount
	ClassCount = EtcdClass + 1
)

// Tally holds what "flotilla usage" has found in some shards: the number and size of their keys by database and prefix, and
// the largest keys. Nodes count or sample their shards, and the node that was asked merges their tallies.
type Tally struct {
	Tree Tree
	// Resolutions has, for each class, the most that one random sample stands for. It is zero if all keys were read.
	Resolutions [ClassCount]Amount
	KeysRead    uint64

	limit int
	// largest is sorted by compareKeys, and has at most limit keys.
	largest []*flotillav1.LargeKey
}

// New returns an empty tally that lists up to limit rows of each kind. A limit of 0 means LimitDefault.
func New(limit uint32) *Tally { return &Tally{limit: int(min(cmp.Or(limit, LimitDefault), LimitMax))} }

// IsLarge reports whether a key of this size is worth passing to NoteLarge.
func (t *Tally) IsLarge(size uint64) bool {
	return len(t.largest) < t.limit || size > t.largest[len(t.largest)-1].Bytes
}

// NoteLarge lists a key if it is among the largest, and is not listed yet.
func (t *Tally) NoteLarge(k *flotillav1.LargeKey) {
	if i, isListed := slices.BinarySearchFunc(t.largest, k, compareKeys); !isListed {
		t.largest = slices.Insert(t.largest, i, k)
		t.largest = t.largest[:min(len(t.largest), t.limit)]
	}
}

// Largest returns the largest keys, in descending order.
func (t *Tally) Largest() []*flotillav1.LargeKey { return t.largest }

func compareKeys(a, b *flotillav1.LargeKey) int {
	return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Database, b.Database), bytes.Compare(a.Key, b.Key), cmp.Compare(a.Shard, b.Shard))
}

// Merge adds the tally of other shards.
func (t *Tally) Merge(other *Tally) {
	t.Tree.Merge(&other.Tree)
	t.KeysRead += other.KeysRead
	for class, resolution := range other.Resolutions {
		t.Resolutions[class] = t.Resolutions[class].Max(resolution)
	}
	for _, k := range other.largest {
		t.NoteLarge(k)
	}
}

// Encode returns the tally as a message, without the field Groups.
func (t *Tally) Encode() *flotillav1.UsageSample {
	s := &flotillav1.UsageSample{Tree: encodeNode("", &t.Tree.root), Largest: t.largest, KeysRead: t.KeysRead}
	for _, r := range t.Resolutions {
		s.Resolutions = append(s.Resolutions, &flotillav1.UsageAmount{Keys: r.Keys, Bytes: r.Bytes})
	}
	return s
}

func encodeNode(segment string, n *node) *flotillav1.UsageTree {
	m := &flotillav1.UsageTree{Segment: []byte(segment), Sum: encodeAmount(n.sum), Variance: encodeAmount(n.variance),
		Missed: encodeAmount(n.missed), Dropped: encodeAmount(n.dropped)}
	for segment, child := range n.children {
		m.Children = append(m.Children, encodeNode(segment, child))
	}
	return m
}

func encodeAmount(a Amount) *flotillav1.UsageAmount {
	if a == (Amount{}) {
		return nil
	}
	return &flotillav1.UsageAmount{Keys: a.Keys, Bytes: a.Bytes}
}

// Decode is the inverse of Encode. The result is only good for Merge.
func Decode(s *flotillav1.UsageSample) *Tally {
	t := &Tally{Tree: Tree{root: *decodeNode(s.Tree)}, KeysRead: s.KeysRead, largest: s.Largest}
	for class, r := range s.Resolutions[:min(len(s.Resolutions), ClassCount)] {
		t.Resolutions[class] = decodeAmount(r)
	}
	return t
}

func decodeNode(m *flotillav1.UsageTree) *node {
	n := &node{sum: decodeAmount(m.GetSum()), variance: decodeAmount(m.GetVariance()), missed: decodeAmount(m.GetMissed()),
		dropped: decodeAmount(m.GetDropped()), children: make(map[string]*node, len(m.GetChildren()))}
	for _, child := range m.GetChildren() {
		if len(child.Segment) > 0 {
			n.children[string(child.Segment)] = decodeNode(child)
		}
	}
	return n
}

func decodeAmount(m *flotillav1.UsageAmount) Amount { return Amount{m.GetKeys(), m.GetBytes()} }
