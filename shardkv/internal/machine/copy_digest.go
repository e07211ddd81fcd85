package machine

import (
	"fmt"
	"math/bits"
)

// Sum is a sum of hashes modulo 2^128. Count is the number of hashed items, and Bytes is their total size.
type Sum struct{ High, Low, Count, Bytes uint64 }

func (s *Sum) add(v Verification, kind byte, name []byte, stored ...[]byte) {
	s.addHash(v.hash(kind, name, stored))
	s.Bytes += bytesOf(name, stored)
}

func (s *Sum) addHash(high, low uint64) {
	var carry uint64
	s.Low, carry = bits.Add64(s.Low, low, 0)
	s.High, _ = bits.Add64(s.High, high, carry)
	s.Count++
}

func (s *Sum) sub(v Verification, kind byte, name []byte, stored ...[]byte) {
	high, low := v.hash(kind, name, stored)
	var borrow uint64
	s.Low, borrow = bits.Sub64(s.Low, low, 0)
	s.High, _ = bits.Sub64(s.High, high, borrow)
	s.Count--
	s.Bytes -= bytesOf(name, stored)
}

func bytesOf(name []byte, stored [][]byte) uint64 {
	n := len(name)
	for _, part := range stored {
		n += len(part)
	}
	return uint64(n)
}

// plus adds two sums.
func (s Sum) plus(o Sum) Sum {
	low, carry := bits.Add64(s.Low, o.Low, 0)
	high, _ := bits.Add64(s.High, o.High, carry)
	return Sum{High: high, Low: low, Count: s.Count + o.Count, Bytes: s.Bytes + o.Bytes}
}

// CopyDigest tells whether two copies of a shard are equal, like ShardDigest. It has separate
// sums for keys and answers, because all keys can be cleared at once.
type CopyDigest struct{ Keys, Answers Sum }

// String formats the digest. The text appears in the answer to Activate, so it must be the same in all releases.
func (d CopyDigest) String() string {
	return fmt.Sprintf("{keys:%v answers:%v}", d.Keys, d.Answers)
}

func (s Sum) String() string {
	return fmt.Sprintf("{high:%d low:%d count:%d bytes:%d}", s.High, s.Low, s.Count, s.Bytes)
}

func (d CopyDigest) plus(o CopyDigest) CopyDigest {
	return CopyDigest{Keys: d.Keys.plus(o.Keys), Answers: d.Answers.plus(o.Answers)}
}

func (s Sum) encode(e *encoder) {
	e.fixed(s.High)
	e.fixed(s.Low)
	e.uint(s.Count)
	e.uint(s.Bytes)
}

func decodeSum(d *decoder) Sum {
	return Sum{High: d.fixed(), Low: d.fixed(), Count: d.uint(), Bytes: d.uint()}
}

// Bytes is the size of all names and records that were added.
func (d CopyDigest) Bytes() uint64 { return d.Keys.Bytes + d.Answers.Bytes }
