package rsm

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// ApplyFunc is a state machine. It applies one command to the state of a group, and returns a result of
// up to 1 MiB for the proposer. If it returns an error, its changes are discarded, and the proposer gets
// a [RejectedError]. The exception is [ErrUnknownCommand].
//
// Each replica calls it for each command, in the same order and one at a time, and again for recent
// commands after a crash. Different groups call it concurrently. So it must
//
//   - depend only on the state and the command: not on a clock, on random numbers or on the order of a map;
//   - keep all that it has to remember in the state, and have no other effect;
//   - neither change nor keep the slice command;
//   - return soon, and not call the group;
//   - not panic, because every replica would then panic, and would do so again after a restart.
type ApplyFunc func(state *State, command []byte) (result []byte, err error)

// The package comment shows the formats.
const (
	commandVersion = 1
	// slotBytes is the size of the node ID and the slot number. Each running proposal of a node holds one of its
	// numbered slots.
	slotBytes = 4
	// serialBytes is the size of a proposal's serial, which consists of the boot number and the proposal number.
	serialBytes = 16
	headerBytes = 1 + slotBytes + serialBytes

	dataPrefix = 'd'
	slotPrefix = 's'

	// An encoded outcome begins with one of these bytes.
	outcomeResult     = 0
	outcomeRejected   = 1
	outcomeSuperseded = 2
	// outcomeRetry means that the command must be proposed again. It is neither stored nor sent.
	outcomeRetry = 3
)

const (
	commandBytesMax = 8 << 20
	// resultBytesMax limits a result, because the group stores it until the next proposal in the same slot.
	resultBytesMax = 1 << 20
	// entryBytesMax limits the changes and results of the commands that share an entry, so that they fit into one batch.
	// Further commands of the entry are proposed again.
	entryBytesMax = 64 << 20
	// A rejection keeps up to wrappedMax errors of a chain, and up to textBytesMax of each message.
	wrappedMax   = 8
	textBytesMax = 4 << 10
)

// ticket identifies a proposal, so that it takes effect at most once. A slot works like a client session: it has one
// proposal at a time, and the group stores its latest serial and outcome. The boot number grows with each start of the node.
type ticket struct {
	node         raft.NodeID
	slot         uint16
	boot, number uint64
}

// encodeCommand returns the log encoding of a command.
func encodeCommand(t ticket, command []byte) []byte {
	b := append(make([]byte, 0, headerBytes+len(command)), commandVersion)
	b = binary.BigEndian.AppendUint16(b, uint16(t.node))
	b = binary.BigEndian.AppendUint16(b, t.slot)
	b = binary.BigEndian.AppendUint64(b, t.boot)
	b = binary.BigEndian.AppendUint64(b, t.number)
	return append(b, command...)
}

// checkCommand returns an error if b is not a valid encoded command.
func checkCommand(b []byte) error {
	switch {
	case len(b) > 0 && b[0] == controlVersion:
		return checkControl(b)
	case len(b) > 0 && b[0] > commandVersion:
		return fmt.Errorf("a command was %w: it has version %d", raft.ErrNewerVersion, b[0])
	case len(b) < headerBytes || len(b) > headerBytes+commandBytesMax || b[0] != commandVersion:
		return fmt.Errorf("cannot decode a command of %d bytes", len(b))
	}
	return nil
}

// machine implements multiraft.StateMachine. Everything that it keeps between entries is also in the store, so it
// need not write anything for a snapshot.
type machine struct {
	apply ApplyFunc
	// state has no pending changes between commands.
	state State
	// key is scratch space.
	key []byte
	// entryBytes is the size of the changes and results of the current entry.
	entryBytes int
	// serials caches the serials stored since the last call of Restored, keyed by node and slot.
	serials map[[slotBytes]byte]*[serialBytes]byte
	// phase caches the stored phase record.
	phase phase
	// onCommitted is called when changes have become visible. It must not block.
	onCommitted func(phase)
}

func (m *machine) Finish(*statestore.Batch) {}
func (m *machine) Committed(raft.Index)     { m.onCommitted(m.phase) }

// Restored clears the cached serials, because a snapshot may have later ones, and reads the phase record.
func (m *machine) Restored(r *statestore.Replica) (err error) {
	m.serials = nil
	// Forget an earlier read error, because the snapshot may have repaired the damage that caused it.
	m.state.err = nil
	m.phase, err = readPhase(r.Get)
	return err
}

// Apply applies the commands of an entry. The result of each command is its encoded outcome.
func (m *machine) Apply(b *statestore.Batch, e multiraft.Applied, results []any) error {
	s := &m.state
	s.get = b.Get
	s.newIter = b.Iter
	s.stamp = e.Stamp
	defer func() { s.get, s.newIter = nil, nil }()
	m.entryBytes = 0
	for i, command := range e.Commands {
		outcome, err := m.applyOnce(b, command)
		if err != nil {
			return err
		}
		if e.Waited {
			results[i] = outcome
		}
	}
	return nil
}

// applyOnce applies a command, unless its slot has already stored this command's serial or a later one. The serial is
// the boot number and the proposal number; see "At most once" in the package comment.
func (m *machine) applyOnce(b *statestore.Batch, command []byte) (outcome []byte, err error) {
	if err := checkCommand(command); err != nil {
		return nil, err
	}
	slot, serial := [slotBytes]byte(command[1:]), command[1+slotBytes:headerBytes]
	m.key = append(append(m.key[:0], slotPrefix), slot[:]...)
	lastSerial := m.serials[slot]
	if lastSerial == nil || bytes.Compare(serial, lastSerial[:]) <= 0 {
		if outcome, err := m.recordedOutcome(b, serial); outcome != nil || err != nil {
			return outcome, err
		}
	}
	if m.entryBytes > entryBytesMax {
		return []byte{outcomeRetry}, nil
	}
	outcome = m.dispatch(b, command)
	m.entryBytes += len(outcome) + m.state.bytes
	m.state.reset()
	b.SetJoined(m.key, serial, outcome)
	if lastSerial == nil {
		lastSerial = m.addSlot(slot)
	}
	copy(lastSerial[:], serial)
	return outcome, m.state.err
}

// recordedOutcome checks a serial against the slot record at m.key. It returns the outcome for a duplicate or superseded
// serial, and nil for a new one.
func (m *machine) recordedOutcome(b *statestore.Batch, serial []byte) (outcome []byte, err error) {
	record, found, err := b.Get(m.key)
	if err != nil || !found {
		return nil, err
	}
	if len(record) <= serialBytes {
		return nil, fmt.Errorf("the record of slot %x is damaged: it has %d bytes", m.key[1:], len(record))
	}
	switch bytes.Compare(serial, record[:serialBytes]) {
	case 0:
		return record[serialBytes:], nil
	case -1:
		return []byte{outcomeSuperseded}, nil
	}
	return nil, nil
}

// serialsMax limits the serials in memory. Beyond it the machine forgets them all.
const serialsMax = 4 * slotsMax

func (m *machine) addSlot(slot [slotBytes]byte) *[serialBytes]byte {
	if m.serials == nil || len(m.serials) >= serialsMax {
		m.serials = make(map[[slotBytes]byte]*[serialBytes]byte)
	}
	serial := new([serialBytes]byte)
	m.serials[slot] = serial
	return serial
}

// run calls the ApplyFunc, and keeps its changes if it succeeds.
func (m *machine) run(b *statestore.Batch, command []byte) (outcome []byte) {
	s := &m.state
	result, err := m.apply(s, command)
	if errors.Is(err, ErrUnknownCommand) {
		s.err = cmp.Or(s.err, fmt.Errorf("%w: %w", multiraft.ErrSuspend, err))
		return nil
	}
	if err == nil && len(result) > resultBytesMax {
		err = fmt.Errorf("%w: the result has %d bytes, at most %d", ErrTooLarge, len(result), resultBytesMax)
	}
	if err := cmp.Or(s.limitErr, err); err != nil {
		return encodeRejection(err)
	}
	s.writeTo(b)
	return append(append(make([]byte, 0, 1+len(result)), outcomeResult), result...)
}

func encodeRejection(err error) []byte {
	b := []byte{outcomeRejected}
	chain := []error{err}
	for i := 0; i < min(len(chain), wrappedMax); i++ {
		text := chain[i].Error()
		text = text[:min(len(text), textBytesMax)]
		b = append(binary.AppendUvarint(b, uint64(len(text))), text...)
		if joined, ok := chain[i].(interface{ Unwrap() []error }); ok {
			chain = append(chain, joined.Unwrap()...)
		} else if wrapped := errors.Unwrap(chain[i]); wrapped != nil {
			chain = append(chain, wrapped)
		}
	}
	return b
}

var (
	errOutcome    = fmt.Errorf("%w: cannot decode the leader's answer", ErrUnknownOutcome)
	errSuperseded = fmt.Errorf("%w: a later process with this node's id has used the group", ErrUnknownOutcome)
)

// decodeOutcome returns what Propose returns. The result shares the memory of b.
func decodeOutcome(b []byte) (result []byte, err error) {
	switch {
	case len(b) == 0 || b[0] > outcomeSuperseded:
		return nil, errOutcome
	case b[0] == outcomeSuperseded:
		return nil, errSuperseded
	case b[0] == outcomeResult:
		return b[1:], nil
	}
	rejected := new(RejectedError)
	for b = b[1:]; len(b) > 0; {
		size, n := binary.Uvarint(b)
		if n <= 0 || size > uint64(len(b)-n) {
			return nil, errOutcome
		}
		rejected.texts = append(rejected.texts, string(b[n:][:size]))
		b = b[n:][size:]
	}
	return nil, rejected
}
