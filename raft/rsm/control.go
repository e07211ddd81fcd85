package rsm

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Control commands restore and delete a group. This package applies them itself, without the ApplyFunc, and each at most
// once. A restore is a numbered series of such commands, its parts. They take the group from stageServing to stageRestoring,
// and the last one takes it back. stageDeleted is final. The package comment shows the formats.
const (
	controlVersion = 128
	phaseKey       = "p"
	phaseBytes     = 17
)

// stage says whether a group accepts the application's commands.
type stage uint8

const (
	stageServing   stage = 0
	stageRestoring stage = 1
	stageDeleted   stage = 2
	// stageAborted occurs only in commands. It deletes the keys of a restore, and leads to stageServing.
	stageAborted stage = 3
)

// phase is the record that control commands keep in the state. Each control command begins with the phase that it
// requests. The phase is zero until the first one is applied.
type phase struct {
	stage stage
	// restoreID is the random id of the latest restore.
	restoreID uint64
	// partCount counts the control commands of that restore so far.
	partCount uint64
}

func (p phase) encode() []byte {
	b := binary.BigEndian.AppendUint64([]byte{byte(p.stage)}, p.restoreID)
	return binary.BigEndian.AppendUint64(b, p.partCount)
}

func decodePhase(b []byte) (p phase, rest []byte, err error) {
	if len(b) < phaseBytes {
		return phase{}, nil, fmt.Errorf("cannot decode a phase of %d bytes", len(b))
	}
	if stage(b[0]) > stageAborted {
		return phase{}, nil, fmt.Errorf("a phase was %w: it has stage %d", raft.ErrNewerVersion, b[0])
	}
	return phase{stage(b[0]), binary.BigEndian.Uint64(b[1:]), binary.BigEndian.Uint64(b[9:])}, b[phaseBytes:], nil
}

func readPhase(get func(key []byte) ([]byte, bool, error)) (phase, error) {
	record, found, err := get([]byte(phaseKey))
	if err != nil || !found {
		return phase{}, err
	}
	p, _, err := decodePhase(record)
	return p, err
}

// refusal returns why the application can neither read nor change the state, or nil.
func (p phase) refusal() error {
	switch p.stage {
	case stageRestoring:
		return ErrRestoring
	case stageDeleted:
		return ErrDeleted
	}
	return nil
}

// piece is a key of a backup with its value, or with as much of the value as fits into a command.
type piece struct {
	key, value []byte
	// continues is true if the previous command has the value's beginning.
	continues bool
}

const pieceHeadBytes = 7

func (p piece) appendTo(b []byte) []byte {
	var continues byte
	if p.continues {
		continues = 1
	}
	b = binary.BigEndian.AppendUint16(append(b, continues), uint16(len(p.key)))
	b = binary.BigEndian.AppendUint32(b, uint32(len(p.value)))
	return append(append(b, p.key...), p.value...)
}

var errPiece = errors.New("cannot decode a part of a restore")

// eachPiece visits the pieces of a command. They share its memory.
func eachPiece(b []byte, visit func(piece) error) error {
	for len(b) > 0 {
		if len(b) < pieceHeadBytes || b[0] > 1 {
			return errPiece
		}
		keyEnd := pieceHeadBytes + uint64(binary.BigEndian.Uint16(b[1:]))
		end := keyEnd + uint64(binary.BigEndian.Uint32(b[3:]))
		if end > uint64(len(b)) {
			return errPiece
		}
		if err := visit(piece{key: b[pieceHeadBytes:keyEnd], value: b[keyEnd:end], continues: b[0] == 1}); err != nil {
			return err
		}
		b = b[end:]
	}
	return nil
}

// checkControl returns an error if the state machine could not decode a control command. The argument includes the
// command's header.
func checkControl(command []byte) error {
	_, pieces, err := decodePhase(command[min(len(command), headerBytes):])
	return cmp.Or(err, eachPiece(pieces, func(piece) error { return nil }))
}

var (
	errNotEmpty    = errors.New("the group has keys: restore into an empty group")
	errInterrupted = errors.New("another restore has taken over, or a recovery has lost a part of this one")
)

// dispatch applies a new control or application command. It records a storage error in m.state.err.
func (m *machine) dispatch(b *statestore.Batch, command []byte) (outcome []byte) {
	refusal := m.phase.refusal()
	switch {
	case command[0] == controlVersion && m.phase.stage != stageDeleted:
		refusal = m.applyControl(b, command[headerBytes:])
	case refusal == nil:
		return m.run(b, command[headerBytes:])
	}
	if refusal != nil {
		return encodeRejection(refusal)
	}
	return []byte{outcomeResult}
}

// applyControl applies a control command, or returns why it has no effect.
func (m *machine) applyControl(b *statestore.Batch, command []byte) (refusal error) {
	nextPhase, pieces, _ := decodePhase(command) // checkCommand has accepted it.
	restoring := m.phase.stage == stageRestoring
	sameRestore := restoring && m.phase.restoreID == nextPhase.restoreID
	switch {
	case nextPhase.stage == stageDeleted:
	case nextPhase.stage == stageAborted && sameRestore:
		deleteData(b)
		nextPhase.stage = stageServing
	case nextPhase.partCount == 1 && restoring:
		deleteData(b) // A new restore takes over from an unfinished one.
	case nextPhase.partCount == 1:
		// The first part of a restore needs an empty group.
		for range m.state.Range("", "") {
			return errNotEmpty
		}
	case !sameRestore || nextPhase.partCount != m.phase.partCount+1:
		return errInterrupted
	}
	err := eachPiece(pieces, func(p piece) error { return m.storePiece(b, p) })
	m.state.err = cmp.Or(m.state.err, err)
	m.phase = nextPhase
	b.Set([]byte(phaseKey), nextPhase.encode())
	return nil
}

func deleteData(b *statestore.Batch) { b.DeleteRange([]byte{dataPrefix}, []byte{dataPrefix + 1}) }

func (m *machine) storePiece(b *statestore.Batch, p piece) (err error) {
	key := m.state.storedKey(string(p.key))
	var beginning []byte
	if p.continues {
		beginning, _, err = b.Get(key)
	}
	b.SetJoined(key, beginning, p.value)
	return err
}
