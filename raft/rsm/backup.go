package rsm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// The package comment shows the format of a backup.
const (
	backupMagic     = "flotilla rsm backup\n"
	backupVersion   = 1
	backupHeadBytes = len(backupMagic) + 1 + 8 + crc32.Size
)

// Backup writes a consistent snapshot of the group's keys and values to w. The snapshot includes all commands that had
// taken effect when Backup was called. The group keeps applying commands meanwhile. Like [Group.Read], Backup works at
// any member, and needs a majority to begin.
//
// After an error, what was written is incomplete, and Restore refuses it. Neither ctx nor Close
// interrupts a write that blocks.
func (g *Group) Backup(ctx context.Context, w io.Writer) error {
	if w == nil {
		return errors.New("rsm: Backup needs a writer")
	}
	if err := g.host.lifetime.enter(); err != nil {
		return err
	}
	defer g.host.lifetime.leave()
	snapshot, err := g.snapshot(ctx)
	if err == nil {
		err = errors.Join(g.writeBackup(ctx, w, snapshot), snapshot.Close())
	}
	if err != nil {
		return fmt.Errorf("rsm: back up group %d: %w", g.id, err)
	}
	return nil
}

// snapshot returns a current snapshot of the local replica, which may be kept for hours. It fails if a restore or a deletion
// interferes. To detect that, it reads the phase, the stored record of their progress, before and after.
func (g *Group) snapshot(ctx context.Context) (*statestore.Snapshot, error) {
	replica := g.local.Load().replica
	var phaseBefore phase
	err := g.Read(ctx, func(v *View) (err error) {
		phaseBefore, err = readPhase(v.get)
		return err
	})
	if err != nil {
		return nil, err
	}
	state := g.host.stores.states.Replica(g.key(replica))
	snapshot, err := state.Snapshot()
	if err != nil {
		return nil, err
	}
	phaseAfter, err := readPhase(state.Get)
	switch {
	case err != nil:
	case g.local.Load().replica != replica:
		err = ErrNotMember
	case phaseAfter != phaseBefore:
		err = cmp.Or(phaseAfter.refusal(), ErrRestoring)
	default:
		return snapshot, nil
	}
	return nil, errors.Join(err, snapshot.Close())
}

func (g *Group) writeBackup(ctx context.Context, w io.Writer, snapshot *statestore.Snapshot) error {
	chunk := appendChecksum(binary.BigEndian.AppendUint64(append([]byte(backupMagic), backupVersion), uint64(g.id)))
	for {
		err := cmp.Or(g.host.Err(), ctx.Err())
		if err != nil {
			return err
		}
		if _, err := w.Write(chunk); err != nil {
			return err
		}
		chunk, err = snapshot.Next()
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// VerifyBackup reads a whole backup, and returns the group from which it was taken. The error matches
// [ErrBadBackup] if Restore would refuse the data.
func VerifyBackup(r io.Reader) (raft.GroupID, error) {
	group, err := readBackupHead(r)
	if err != nil {
		return 0, err
	}
	return group, readBackupKeys(r, func(_, _ []byte) error { return nil })
}

func readBackupHead(r io.Reader) (raft.GroupID, error) {
	if r == nil {
		return 0, errors.New("rsm: the reader is nil")
	}
	head, err := io.ReadAll(io.LimitReader(r, int64(backupHeadBytes)))
	if err != nil {
		return 0, err
	}
	_, intact := cutChecksum(head)
	fields, isBackup := bytes.CutPrefix(head, []byte(backupMagic))
	switch {
	case !isBackup:
		return 0, fmt.Errorf("%w: it does not begin as a backup does", ErrBadBackup)
	case len(head) < backupHeadBytes || !intact:
		return 0, fmt.Errorf("%w: its header is damaged", ErrBadBackup)
	case fields[0] != backupVersion:
		return 0, fmt.Errorf("%w: it was %w: it has version %d", ErrBadBackup, raft.ErrNewerVersion, fields[0])
	}
	return raft.GroupID(binary.BigEndian.Uint64(fields[1:])), nil
}

// readBackupKeys visits the application's keys and skips the internal records of the source group. The keys can be
// trusted only after this function has returned nil, because the checksum comes last.
func readBackupKeys(r io.Reader, visit func(key, value []byte) error) error {
	err := statestore.ReadStream(r, func(key, value []byte) error {
		key, isData := bytes.CutPrefix(key, []byte{dataPrefix})
		switch {
		case !isData:
			return nil
		case len(key) > keyBytesMax || len(value) > changesBytesMax:
			return fmt.Errorf("%w: a key has %d bytes, and its value %d", ErrBadBackup, len(key), len(value))
		}
		return visit(key, value)
	})
	if errors.Is(err, statestore.ErrBadStream) {
		return fmt.Errorf("%w: %w", ErrBadBackup, err)
	}
	return err
}

// appendChecksum returns b followed by its checksum.
func appendChecksum(b []byte) []byte { return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b)) }

// cutChecksum removes the checksum from the end of b, and reports whether it is correct.
func cutChecksum(b []byte) (content []byte, intact bool) {
	end := len(b) - crc32.Size
	if end < 0 {
		return nil, false
	}
	return b[:end], crc32.ChecksumIEEE(b[:end]) == binary.BigEndian.Uint32(b[end:])
}
