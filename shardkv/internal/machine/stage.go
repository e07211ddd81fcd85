package machine

import (
	"bytes"
	"encoding/binary"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// A large value is stored in parts, called pages. If restoring it takes several Insert commands, the pages wait in a stage
// until the last command stores the key. A marker record stands for the stage.
//
// A marker is named like a cleanup marker, which schedules the removal of a deleted value's pages, but has another type. So
// code that skips deleted pages skips staged ones too, and a move takes the stage along. The marker ends in one of two ways:
//
//   - The entry that stores the key deletes it. The pages then belong to that key.
//   - It becomes a cleanup marker, because the key has appeared, pages are lost, or the marker has expired. So a restore
//     that is killed leaves no pages behind.
//
// Only the first part makes a stage, and the group chooses its ID. So no delayed part can revive a stage that has ended.
//
// Locking the key instead would make clients wait for minutes, and a temporary name would be visible to them.

// typeStage is the type of the marker of a stage. Its value is that of recoveryMark.
const typeStage byte = 0x24

// stageLifetime is how long a stage waits for its next part. It exceeds the time for which a restore retries a group.
const stageLifetime = 5 * time.Minute

// isStageMarker reports whether a stored record is the marker of a stage.
func isStageMarker(stored []byte) bool {
	r, err := decodeRecord(stored)
	return err == nil && r.Type == typeStage
}

// newStageID returns an ID that no value or stage of the key has had.
func (x *effects) newStageID(key []byte) (id uint64, err error) {
	// A stage does not raise the shard's write count, on which newPagesID depends. The index tells entries apart, and the
	// loop tells the stages of one entry apart.
	id = x.newPagesID(binary.BigEndian.AppendUint64(bytes.Clone(key), uint64(x.machine.lastWrites.index)))
	for ; ; id += 2 {
		if _, isTaken, err := x.Get(x.storeKey(keyname.Remnant(key, id))); err != nil || !isTaken {
			return id, err
		}
	}
}

// recoveryMark returns bytes that change with each recovery of the group. They are empty before the first one.
func recoveryMark(m *Machine) []byte {
	if m.floor == 0 {
		return nil
	}
	return binary.AppendUvarint(binary.AppendUvarint(nil, uint64(m.group)), uint64(m.floor))
}

// renewStage stores the marker of a stage, with a full lifetime.
func (x *effects) renewStage(key []byte, id uint64) error {
	marker := Record{Type: typeStage, Expires: x.time + stageLifetime.Milliseconds(), Value: recoveryMark(x.machine)}
	_, err := x.store(keyname.Remnant(key, id), marker)
	return err
}

// isStageIntact reports whether a stage still has all its pages up to lastPage. A clear deletes all pages of a key at
// once, so the last one stands for the others. A recovery may delete any record.
func (x *effects) isStageIntact(key []byte, id uint64, lastPage uint32) (bool, error) {
	marker, exists, err := x.get(keyname.Remnant(key, id))
	if !exists || marker.Type != typeStage || !bytes.Equal(marker.Value, recoveryMark(x.machine)) {
		return false, err
	}
	_, exists, err = x.get(keyname.Page(key, id, lastPage))
	return exists, err
}

// dropStage schedules the removal of a stage's pages. It does nothing if the stage has ended, or if id is 0.
func (x *effects) dropStage(key []byte, id uint64) error {
	if id == 0 {
		return nil
	}
	name := keyname.Remnant(key, id)
	marker, _, err := x.get(name)
	if err != nil || marker.Type != typeStage {
		return err
	}
	return beginCleanup(x.machine, x.batch, x.target, name)
}
