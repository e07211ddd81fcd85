package statestore

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// appliedRecord says which Raft log entries a replica's state contains. It is stored with each commit, as the last entry's
// index (8 bytes) and term (8), flags (1), and the membership.
type appliedRecord struct {
	raft.SnapshotMark
	// installed is true if the state comes from a snapshot and nothing has been applied
	// since.
	installed bool
}

const installedFlag = 1

func encodeApplied(a appliedRecord) []byte {
	value := make([]byte, 17, 64) // The spare capacity fits a small membership.
	binary.BigEndian.PutUint64(value, uint64(a.Index))
	binary.BigEndian.PutUint64(value[8:], uint64(a.Term))
	if a.installed {
		value[16] = installedFlag
	}
	return a.Membership.AppendTo(value)
}

var errAppliedShort = errors.New("stored applied record is too short")

// appliedIndex returns only the index of an encoded record.
func appliedIndex(value []byte) (raft.Index, error) {
	if len(value) < 17 {
		return 0, errAppliedShort
	}
	return raft.Index(binary.BigEndian.Uint64(value)), nil
}

func decodeApplied(value []byte) (appliedRecord, error) {
	index, err := appliedIndex(value)
	if err != nil {
		return appliedRecord{}, err
	}
	if flags := value[16]; flags&^installedFlag != 0 {
		return appliedRecord{}, fmt.Errorf("stored applied record %w: flags %#x", raft.ErrNewerVersion, flags)
	}
	membership, err := raft.DecodeMembership(value[17:])
	if err != nil {
		return appliedRecord{}, fmt.Errorf("stored applied record: %w", err)
	}
	return appliedRecord{
		SnapshotMark: raft.SnapshotMark{
			Index:      index,
			Term:       raft.Term(binary.BigEndian.Uint64(value[8:])),
			Membership: membership,
		},
		installed: value[16]&installedFlag != 0,
	}, nil
}
