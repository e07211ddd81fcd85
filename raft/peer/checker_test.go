package peer

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"strings"
	"sync"
	"testing"
)

// checker compares the messages from every applyCh with one reference log. The first peer to apply an index defines its
// command.
type checker struct {
	t             *testing.T
	replayCommand string

	// mu guards the fields below.
	mu sync.Mutex
	// log holds command i at index i-1.
	log []string
	// hashes holds the hash of commands 1 to i at index i-1.
	hashes []uint64
	// terms holds the term of command i at index i-1.
	terms []int
	// applied holds the last command that each peer has applied since its last start.
	applied []int
	// leaders maps each term to the peer that was seen leading it.
	leaders map[int]int
	events  []string
	failed  bool
}

func newChecker(t *testing.T, n int, replay string) *checker {
	return &checker{t: t, replayCommand: replay, applied: make([]int, n), leaders: make(map[int]int)}
}

// eventsMax is how many of the latest events a failure prints.
const eventsMax = 40

func (k *checker) logEvent(format string, args ...any) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.logEventLocked(format, args...)
}

func (k *checker) logEventLocked(format string, args ...any) {
	if len(k.events) >= eventsMax {
		k.events = k.events[1:]
	}
	k.events = append(k.events, fmt.Sprintf(format, args...))
}

// fail reports the first violation and the events before it. It does not end the
// goroutine, because peers call it too.
func (k *checker) fail(format string, args ...any) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.failLocked(format, args...)
}

func (k *checker) failLocked(format string, args ...any) {
	if k.failed {
		return
	}
	k.failed = true
	k.t.Errorf("%s\nreplay: %s\nlast events:\n  %s", fmt.Sprintf(format, args...), k.replayCommand, strings.Join(k.events, "\n  "))
}

func (k *checker) hasFailed() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.failed
}

// recordStart records a start of a peer.
func (k *checker) recordStart(peer int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.applied[peer] = 0
	k.logEventLocked("%d starts", peer)
}

// checkMessage checks a message from a peer's applyCh, and reports whether it is a command.
func (k *checker) checkMessage(peer int, m *ApplyMsg) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case m.CommandValid == m.SnapshotValid:
		k.failLocked("peer %d: a message must be exactly one of a command and a snapshot, got: %+v", peer, *m)
	case m.SnapshotValid:
		k.checkSnapshot(peer, m)
	default:
		k.checkCommand(peer, m)
	}
	return m.CommandValid
}

func (k *checker) checkCommand(peer int, m *ApplyMsg) {
	if m.CommandIndex != k.applied[peer]+1 {
		k.failLocked("peer %d: command %d comes after %d", peer, m.CommandIndex, k.applied[peer])
		return
	}
	command := string(m.Command)
	k.checkTerm(peer, m)
	switch n := m.CommandIndex; {
	case n <= len(k.log):
		if k.log[n-1] != command {
			k.failLocked("peer %d: command %d is %.40q, another peer had %.40q", peer, n, command, k.log[n-1])
		}
	case n == len(k.log)+1:
		k.log = append(k.log, command)
		k.hashes = append(k.hashes, nextHash(k.hashes, command))
		k.logEventLocked("%d is the first to apply command %d: %.20q", peer, n, command)
	}
	k.applied[peer] = m.CommandIndex
}

// checkTerm checks a command's term: it must be the same at all peers, and not
// lower than that of the command before it.
func (k *checker) checkTerm(peer int, m *ApplyMsg) {
	n, previousTerm := m.CommandIndex, 1
	if n > 1 {
		previousTerm = k.terms[n-2]
	}
	if n > len(k.terms) {
		k.terms = append(k.terms, m.CommandTerm)
	}
	if m.CommandTerm != k.terms[n-1] || m.CommandTerm < previousTerm {
		k.failLocked("peer %d: command %d has term %d, but another peer had term %d for it, and the previous command has term %d", peer, n, m.CommandTerm, k.terms[n-1], previousTerm)
	}
}

func (k *checker) checkSnapshot(peer int, m *ApplyMsg) {
	index, hash, ok := decodeSnapshot(m.Snapshot)
	switch {
	case !ok || index != m.SnapshotIndex || index > len(k.hashes) || hash != k.hashes[index-1]:
		k.failLocked("peer %d: a snapshot at %d with the state at %d, hash %x, which no peer ever had", peer, m.SnapshotIndex, index, hash)
	case m.SnapshotTerm <= 0:
		k.failLocked("peer %d: a snapshot at %d has the invalid term %d", peer, m.SnapshotIndex, m.SnapshotTerm)
	case index <= k.applied[peer]:
		k.failLocked("peer %d: a snapshot at %d comes after command %d", peer, index, k.applied[peer])
	default:
		k.logEventLocked("%d installs the snapshot at %d, after command %d", peer, index, k.applied[peer])
		k.applied[peer] = index
	}
}

// recordLeader records that a peer was seen as leader of a term. Election Safety: at
// most one leader per term.
func (k *checker) recordLeader(peer, term int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if other, ok := k.leaders[term]; ok && other != peer {
		k.failLocked("term %d is led by peers %d and %d", term, other, peer)
		return
	}
	k.leaders[term] = peer
}

// appliedBy returns how many peers have applied command n, and the command.
func (k *checker) appliedBy(n int) (peers int, command string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, through := range k.applied {
		if through >= n {
			peers++
		}
	}
	if peers > 0 {
		command = k.log[n-1]
	}
	return peers, command
}

// logLength returns how many commands at least one peer has applied.
func (k *checker) logLength() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.log)
}

// snapshotAt returns a snapshot of the state after command n. It consists of n
// and a hash of commands 1 to n.
func (k *checker) snapshotAt(n int) []byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	b := binary.BigEndian.AppendUint64(nil, uint64(n))
	return binary.BigEndian.AppendUint64(b, k.hashes[n-1])
}

func decodeSnapshot(b []byte) (index int, hash uint64, ok bool) {
	if len(b) != 16 {
		return 0, 0, false
	}
	index = int(binary.BigEndian.Uint64(b))
	return index, binary.BigEndian.Uint64(b[8:]), index > 0
}

func nextHash(hashes []uint64, command string) uint64 {
	h := fnv.New64a()
	if n := len(hashes); n > 0 {
		h.Write(binary.BigEndian.AppendUint64(nil, hashes[n-1]))
	}
	h.Write([]byte(command))
	return h.Sum64()
}
