package client

import (
	"context"
	"fmt"
)

// List is a key that holds a list. Make it with Client.List.
//
// Positions count from 0. Negative ones count from the end: -1 is the last element.
type List struct{ collection }

// List returns the list in a key. Nothing is sent. If the key does not exist, the list is empty, and the
// first push creates it. The options are for reads.
func (c *Client) List(key string, options ...ReadOption) List {
	return List{newCollection(c, "List", key, options)}
}

// PushLeft adds elements at the beginning and returns the new length. The last argument becomes the first element of
// the list.
func (l List) PushLeft(ctx context.Context, elements ...[]byte) (length int64, err error) {
	return l.push(ctx, "LPUSH", elements)
}

// PushRight adds elements at the end and returns the new length.
func (l List) PushRight(ctx context.Context, elements ...[]byte) (length int64, err error) {
	return l.push(ctx, "RPUSH", elements)
}

func (l List) push(ctx context.Context, name string, elements [][]byte) (int64, error) {
	if len(elements) == 0 {
		return l.Len(ctx)
	}
	return runOnElements(ctx, l.collection, name, elements)
}

// PopLeft removes the first element and returns it. If the list is empty, the error matches ErrNotFound.
//
// After ErrUnknownOutcome, the element may be gone. If that must not happen, use a StreamGroup, or move the
// element to another list with the command LMOVE.
func (l List) PopLeft(ctx context.Context) ([]byte, error) {
	return runAndConvert(ctx, l.collection, Reply.Bytes, "LPOP", l.key)
}

// PopRight is like PopLeft for the last element.
func (l List) PopRight(ctx context.Context) ([]byte, error) {
	return runAndConvert(ctx, l.collection, Reply.Bytes, "RPOP", l.key)
}

// PopLeftWait is like PopLeft, but if the list is empty it waits for an element until ctx ends. See Client.Do
// for what happens if an element comes at the same time.
func (l List) PopLeftWait(ctx context.Context) ([]byte, error) {
	return runAndConvert(ctx, l.collection, poppedElement, "BLPOP", l.key, 0)
}

// PopRightWait is like PopLeftWait for the last element.
func (l List) PopRightWait(ctx context.Context) ([]byte, error) {
	return runAndConvert(ctx, l.collection, poppedElement, "BRPOP", l.key, 0)
}

// poppedElement returns the element from a [key, element] reply.
func poppedElement(r Reply) ([]byte, error) {
	list, err := r.bytes()
	switch {
	case err != nil:
		return nil, err
	case len(list) != 2:
		return nil, errUnexpectedReply
	}
	return list[1], nil
}

// Range returns the elements from position first to position last, inclusive. Range(ctx, 0, -1) returns all.
func (l List) Range(ctx context.Context, first, last int64) ([][]byte, error) {
	l.client.mistakeLog.warnIf(arePositionsReversed(first, last), "List.Range", reversedPositions)
	return runAndConvert(ctx, l.collection, Reply.bytes, "LRANGE", l.key, first, last)
}

// Len returns the number of elements.
func (l List) Len(ctx context.Context) (int64, error) {
	return runAndConvert(ctx, l.collection, Reply.Int, "LLEN", l.key)
}

// Trim removes all elements except those that Range would return. It fails with ErrInvalid if first is behind last in a
// list of any length.
func (l List) Trim(ctx context.Context, first, last int64) error {
	if arePositionsReversed(first, last) {
		return fmt.Errorf("ltrim %q: %w", clip(l.key), errReversedTrim)
	}
	_, err := l.do(ctx, "LTRIM", l.key, first, last)
	return err
}
