package watches

import (
	"context"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// Admission is the admission control of a watch. It grants memory and CPU time, each until the next message is sent.
type Admission interface {
	// HasMemory reports whether there is memory for a message of the given size. It does not block.
	HasMemory(bytes int) bool
	// AwaitMemory blocks until there is memory for a message of the given size.
	AwaitMemory(ctx context.Context, bytes int) error
	// AwaitTurn blocks until the watch may use a CPU.
	AwaitTurn(ctx context.Context) error
}

const (
	// eventBytes is the memory of an event in a message, without its key and its value.
	eventBytes = 160
	// messageBytesMax is the size of the largest message: a nearly full page plus the largest key and value.
	messageBytesMax = PieceBytes + PageBytes + limits.KeyBytesMax + limits.ValueBytesMax + eventBytes
)

// noAdmission is the Admission of a watch that never waits.
type noAdmission struct{}

func (noAdmission) HasMemory(int) bool                     { return true }
func (noAdmission) AwaitMemory(context.Context, int) error { return nil }
func (noAdmission) AwaitTurn(context.Context) error        { return nil }
