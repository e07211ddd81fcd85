package client

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Stream is a key that holds a log of entries. Make it with Client.Stream.
//
// Each entry has an ID, which is larger than all IDs before it. "-" stands for the smallest ID, and "+" for the
// largest.
type Stream struct{ collection }

// StreamEntry is an entry of a stream.
type StreamEntry struct {
	ID     string
	Fields map[string][]byte
}

// Stream returns the stream in a key. Nothing is sent. If the key does not exist, the stream is empty, and the
// first Add creates it. The options are for Range, Len and LastID.
func (c *Client) Stream(key string, options ...ReadOption) Stream {
	return Stream{newCollection(c, "Stream", key, options)}
}

// Add adds an entry at the end and returns its ID.
func (s Stream) Add(ctx context.Context, fields map[string][]byte) (id string, err error) {
	return runAndConvert(ctx, s.collection, Reply.Text, "XADD", append([]any{s.key, "*"}, flattenFields(fields)...)...)
}

// Range returns the entries whose IDs are in the closed interval [first, last]. If limit is positive, it returns at
// most that many. To continue after an ID, put "(" in front of it.
func (s Stream) Range(ctx context.Context, first, last string, limit int) ([]StreamEntry, error) {
	s.client.mistakeLog.warnIf(areIDsReversed(first, last), "Stream.Range", "the first ID is above the last one, so the range is empty")
	args := []any{s.key, first, last}
	if limit > 0 {
		args = append(args, "COUNT", limit)
	}
	return runAndConvert(ctx, s.collection, entriesOf, "XRANGE", args...)
}

// Read returns the entries after an ID, but at most limit of them if limit is positive. If there are none, it
// waits for one until ctx ends. "0" reads from the beginning, "$" only what is added from now on.
func (s Stream) Read(ctx context.Context, after string, limit int) ([]StreamEntry, error) {
	return runAndConvert(ctx, s.collection, firstStreamEntries, "XREAD", "COUNT", limit, "BLOCK", 0, "STREAMS", s.key, after)
}

// Len returns the number of entries.
func (s Stream) Len(ctx context.Context) (int64, error) {
	return runAndConvert(ctx, s.collection, Reply.Int, "XLEN", s.key)
}

// LastID returns the ID of the last entry, or "0-0" if there is none. Read continues after it. In a [View], these are
// exactly the entries that were added after its moment.
func (s Stream) LastID(ctx context.Context) (string, error) {
	entries, err := runAndConvert(ctx, s.collection, entriesOf, "XREVRANGE", s.key, "+", "-", "COUNT", 1)
	switch {
	case err != nil:
		return "", err
	case len(entries) == 0:
		return "0-0", nil
	}
	return entries[0].ID, nil
}

// Trim removes the oldest entries until the stream has at most the given length. It returns how many it has removed.
func (s Stream) Trim(ctx context.Context, length int64) (int64, error) {
	return runAndConvert(ctx, s.collection, Reply.Int, "XTRIM", s.key, "MAXLEN", length)
}

// StreamGroup shares the entries of a stream among consumers: each entry goes to one of them. Until it is
// acknowledged, others can claim it. Make it with Stream.Group.
//
// So an entry is never lost, but two consumers may process it if the first one is only slow. If processing an entry
// only changes keys of the cluster, a script can do that exactly once: it does its work only if its XACK returns 1.
// See Client.Eval.
type StreamGroup struct {
	collection
	name string
}

// Group returns a consumer group of the stream. Nothing is sent.
func (s Stream) Group(name string) StreamGroup { return StreamGroup{s.collection, name} }

// Create creates the group, and the stream if necessary. If the group exists, nothing happens. The group begins
// after the given ID: "0" means all entries, "$" only those that are added from now on.
func (g StreamGroup) Create(ctx context.Context, after string) error {
	_, err := g.do(ctx, "XGROUP", "CREATE", g.key, g.name, after, "MKSTREAM")
	var commandErr *CommandError
	if errors.As(err, &commandErr) && commandErr.Code == "BUSYGROUP" {
		return nil
	}
	return err
}

// Read returns entries that no consumer of the group has got yet, but at most limit of them if limit is positive. If
// there are none, it waits for one until ctx ends. A consumer is created when its name is first used.
func (g StreamGroup) Read(ctx context.Context, consumer string, limit int) ([]StreamEntry, error) {
	return runAndConvert(ctx, g.collection, firstStreamEntries, "XREADGROUP", "GROUP", g.name, consumer, "COUNT", limit, "BLOCK", 0, "STREAMS", g.key, ">")
}

// Ack acknowledges entries, so that they are not delivered again. It returns how many of them were pending: delivered,
// but not yet acknowledged.
func (g StreamGroup) Ack(ctx context.Context, ids ...string) (int64, error) {
	if len(ids) == 0 {
		return 0, nil
	}
	return runAndConvert(ctx, g.collection, Reply.Int, "XACK", append([]any{g.key, g.name}, toAnySlice(ids)...)...)
}

// Claim takes over entries that were delivered to any consumer and have stayed unacknowledged for at least the
// duration idle, for example because that consumer has crashed. From now on they belong to the given consumer. Claim
// returns at most limit entries, or 100 if limit is not positive.
func (g StreamGroup) Claim(ctx context.Context, consumer string, idle time.Duration, limit int) ([]StreamEntry, error) {
	// Either would take entries from consumers that have just got them.
	switch {
	case idle < 0:
		return nil, fmt.Errorf("xautoclaim %q: %w: idle is negative", clip(g.key), ErrInvalid)
	case lacksUnit(idle):
		return nil, fmt.Errorf("xautoclaim %q: %w", clip(g.key), unitlessError("idle"))
	}
	if limit <= 0 {
		limit = claimDefault
	}
	for startID := "0-0"; ; {
		page, err := runAndConvert(ctx, g.collection, claimResultOf, "XAUTOCLAIM", g.key, g.name, consumer, millis(idle), startID, "COUNT", limit)
		if err != nil || len(page.entries) > 0 || page.next == "0-0" {
			return page.entries, err
		}
		startID = page.next
	}
}

const claimDefault = 100

// claimResult is one page of results of XAUTOCLAIM.
type claimResult struct {
	// next is the ID at which to continue, or "0-0" after the last page.
	next    string
	entries []StreamEntry
}

func claimResultOf(r Reply) (page claimResult, err error) {
	parts, err := r.List()
	switch {
	case err != nil:
		return page, err
	case len(parts) < 2:
		return page, errUnexpectedReply
	}
	page.next, err = parts[0].Text()
	if err == nil {
		page.entries, err = entriesOf(parts[1])
	}
	return page, err
}

func entriesOf(r Reply) ([]StreamEntry, error) {
	return convertPairs(r, func(id, fields Reply) (e StreamEntry, err error) {
		e.ID, err = id.Text()
		if err == nil {
			e.Fields, err = fieldsOf(fields)
		}
		return e, err
	})
}

// firstStreamEntries returns the entries of the first stream in a reply of XREAD or XREADGROUP.
func firstStreamEntries(r Reply) ([]StreamEntry, error) {
	streams, err := convertPairs(r, func(_, list Reply) ([]StreamEntry, error) { return entriesOf(list) })
	switch {
	case err != nil:
		return nil, err
	case len(streams) == 0:
		return nil, errUnexpectedReply
	}
	return streams[0], nil
}

// convertPairs converts the elements of a list of pairs.
func convertPairs[T any](r Reply, convert func(a, b Reply) (T, error)) ([]T, error) {
	return convertChunks(r, 1, func(chunk []Reply) (v T, err error) {
		pair, err := chunk[0].List()
		switch {
		case err != nil:
			return v, err
		case len(pair) != 2:
			return v, errUnexpectedReply
		}
		return convert(pair[0], pair[1])
	})
}
