package rsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// partBytesDefault is the size at which a command of a restore is full.
	partBytesDefault = 4 << 20
	// abortWait limits how long a restore that has failed tries to remove its keys.
	abortWait = 5 * time.Second
)

// Restore fills a group that has no keys from a backup. The argument sourceGroup is the ID of the group that was backed
// up, which may be in another cluster. A backup of any other group is refused. Call Restore at one node, member or not.
// The data reaches the replicas through the log.
//
// The keys appear all at once, after the backup's checksum is verified. Until then, reads and commands may
// fail with [ErrRestoring]. After an error, Restore removes the keys that it has written, which may take up to
// five seconds after ctx has ended. There are two exceptions:
//
//   - If the error matches ErrRestoring, or the process has died, the group may go on refusing calls. Call
//     Restore again, at any node.
//   - If it matches [ErrUnknownOutcome], the restore may have succeeded.
func (g *Group) Restore(ctx context.Context, sourceGroup raft.GroupID, backup io.Reader) error {
	r := restorer{group: g, id: rand.Uint64(), partBytes: cmp.Or(g.host.options.partBytes, partBytesDefault)}
	if err := r.run(ctx, sourceGroup, backup); err != nil {
		return fmt.Errorf("rsm: restore group %d: %w", g.id, errors.Join(err, r.abort(ctx)))
	}
	return nil
}

// restorer turns a backup into numbered log commands, its parts, and proposes one at a time. A part consists of pieces: keys
// with their values, or with a slice of a large value. All parts but the last put the group into stageRestoring.
type restorer struct {
	group     *Group
	id        uint64
	partBytes int
	// partCount counts the commands that were proposed.
	partCount uint64
	// pieces holds the encoded pieces of the next command.
	pieces []byte
}

func (r *restorer) run(ctx context.Context, sourceGroup raft.GroupID, backup io.Reader) error {
	backupGroup, err := readBackupHead(backup)
	if err != nil {
		return err
	}
	if backupGroup != sourceGroup {
		return fmt.Errorf("the backup is of group %d, not of group %d", backupGroup, sourceGroup)
	}
	if err := readBackupKeys(backup, func(key, value []byte) error { return r.add(ctx, key, value) }); err != nil {
		return err
	}
	return r.send(ctx, stageServing)
}

// add adds a key to the next command, and proposes the commands that become full.
func (r *restorer) add(ctx context.Context, key, value []byte) error {
	for continues := false; !continues || len(value) > 0; continues = true {
		n := min(len(value), r.partBytes)
		if len(r.pieces) > 0 && len(r.pieces)+n > r.partBytes {
			if err := r.send(ctx, stageRestoring); err != nil {
				return err
			}
		}
		r.pieces = piece{key: key, value: value[:n], continues: continues}.appendTo(r.pieces)
		value = value[n:]
	}
	return nil
}

// send proposes the buffered pieces. Passing stageServing completes the restore.
func (r *restorer) send(ctx context.Context, nextStage stage) error {
	r.partCount++
	command := append(phase{stage: nextStage, restoreID: r.id, partCount: r.partCount}.encode(), r.pieces...)
	r.pieces = r.pieces[:0]
	_, err := r.group.propose(ctx, controlVersion, command)
	if nextStage != stageServing && errors.Is(err, ErrUnknownOutcome) {
		// Only the last part completes a restore. So this one has failed, whether or not the part takes effect.
		return cmp.Or(r.group.host.Err(), ctx.Err(), errInterrupted)
	}
	return err
}

// abort removes what the restore has stored. It has no effect on a restore that is complete, or on another one.
func (r *restorer) abort(ctx context.Context) error {
	if r.partCount == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortWait)
	defer cancel()
	_, err := r.group.propose(ctx, controlVersion, phase{stage: stageAborted, restoreID: r.id}.encode())
	if err == nil || errors.Is(err, errInterrupted) || errors.Is(err, ErrDeleted) {
		return nil
	}
	return fmt.Errorf("%w: could not undo it: %v", ErrRestoring, err)
}
