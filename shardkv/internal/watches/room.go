package watches

import (
	"context"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
)

// Room gives a watch memory and a processor. What it grants lasts until the next message is sent.
type Room interface {
	// Has reports whether the next message may have so many bytes. It does not wait.
	Has(bytes int) bool
	// Await waits until the next message may have so many bytes.
	Await(ctx context.Context, bytes int) error
	// Turn waits for a processor.
	Turn(ctx context.Context) error
}

const (
	// eventBytes is the memory of an event in a message, without its key and its value.
	eventBytes = 160
	// messageBytesMax is the size of a page that was nearly full before the largest key and value were added.
	messageBytesMax = PieceBytes + PageBytes + limits.KeyBytesMax + limits.ValueBytesMax + eventBytes
)

// unlimited is the Room of a watch that never waits.
type unlimited struct{}

func (unlimited) Has(int) bool                     { return true }
func (unlimited) Await(context.Context, int) error { return nil }
func (unlimited) Turn(context.Context) error       { return nil }
