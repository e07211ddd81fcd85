package transport

import "errors"

// Errors that callers can act on.
var (
	// ErrClosed means that the transport was closed. SendSnapshot also returns it before Start.
	ErrClosed = errors.New("transport: closed")
	// ErrNotStarted means that Start has not been called.
	ErrNotStarted = errors.New("transport: not started")
	// ErrUnknownPeer means that no address was given for the node, or that the peer was removed.
	ErrUnknownPeer = errors.New("transport: unknown peer")
	// ErrSnapshotBusy means that the receiver has reached its limit of concurrent snapshots. Retry after a pause.
	ErrSnapshotBusy = errors.New("transport: the receiver is busy with other snapshots")
	// ErrSnapshotRefused means that the receiver does not want this snapshot or failed to install it. The error text
	// gives the reason.
	ErrSnapshotRefused = errors.New("transport: snapshot refused")
	// ErrSnapshotDamaged means that a chunk was damaged, out of order or too large. Nothing was installed.
	ErrSnapshotDamaged = errors.New("transport: snapshot damaged in transit")
	// ErrSnapshotBroken means that the stream broke and could not be resumed in time, or that the other side has given
	// up. It is unknown whether the snapshot was installed.
	ErrSnapshotBroken = errors.New("transport: snapshot stream broken")
	// ErrSnapshotTooLarge means that a chunk exceeds SnapshotChunkBytesMax.
	ErrSnapshotTooLarge = errors.New("transport: snapshot chunk too large")
)
