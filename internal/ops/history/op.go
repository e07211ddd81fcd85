package history

import (
	"math"
	"time"
)

// Kind is the kind of an operation.
type Kind uint8

// The kinds.
const (
	Get Kind = iota
	Put
	Delete
	Incr
	CAS
	// Length reads the length of the value, which is 0 for an absent key.
	Length
	// Exists reads whether the key is present.
	Exists
)

// IsRead reports whether operations of this kind change nothing.
func (k Kind) IsRead() bool { return k == Get || k == Length || k == Exists }

// Route names the way that an operation takes into the cluster.
type Route string

// The routes of a Store. Each Conn names its own.
const (
	// Direct is an operation without options, which the leader serves.
	Direct Route = "go"
	// Follower is a read that any replica may serve.
	Follower Route = "go follower"
)

// Op is a recorded operation. Values are decimal integers, so that every kind of operation
// works on every key.
type Op struct {
	Client int
	Key    string
	Kind   Kind
	// InHash is true if the key is a hash, and the operation uses its only field. Only a Conn gets such operations. A
	// CAS among them always expects the field to be absent.
	InHash bool
	// Value is the new value of a Put or CAS, or the increment of an Incr.
	Value int64
	// Old is the value that a CAS expects, if HasOld is true. Otherwise the CAS expects the key to be absent.
	Old    int64
	HasOld bool

	Route Route
	// Command is the name of the command that a Conn has sent.
	Command string
	// Pair orders this operation and another one of the same pipeline.
	Pair Pair

	// Begin and End are relative to the start of the recording. End is NeverEnded if the outcome is unknown.
	Begin, End time.Duration

	// The remaining fields hold the response. They are not valid if the outcome is unknown.

	// Present is true if a Get, Exists or Delete found the key, or if a CAS succeeded.
	Present bool
	// Result is the number that a Get, Length or Incr returned.
	Result int64
	// Version is the key's version after a Get, a Put or a successful CAS, or NoVersion.
	Version uint64
	// Misfit describes a response that does not fit the operation, such as the reply to another command. No order
	// explains such a response.
	Misfit string
}

// NeverEnded is the End of an operation with an unknown outcome.
const NeverEnded = time.Duration(math.MaxInt64)

// NoVersion is the Version of a response that carries no version, such as a reply of the Redis port.
const NoVersion = math.MaxUint64

// Pair marks two operations on one key that were sent in one pipeline, and were both answered.
type Pair struct {
	Place Place
	// Caller is the index of their sender in Plan.Callers. A caller has one pair on a key at a time.
	Caller uint8
}

// Place is the position of an operation in its pair.
type Place uint8

// The places.
const (
	Unpaired Place = iota
	First
	Second
)
