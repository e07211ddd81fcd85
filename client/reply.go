package client

import (
	"errors"
	"fmt"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Reply is what a Redis command replied: a string, a number, a list of replies, or null. Its methods return
// an error if it is something else. If it is null, the error matches ErrNotFound.
type Reply struct{ value reply.Reply }

var (
	errNull            = &explainedError{"nothing found", []error{ErrNotFound}}
	errNoList          = errors.New("the reply is not a list")
	errIsAList         = errors.New("the reply is a list")
	errUnexpectedReply = fmt.Errorf("%w: the reply does not fit the command", ErrInternal)
)

// IsNull reports whether the reply is null, as for a key, field or member that does not exist.
func (r Reply) IsNull() bool {
	return r.value.Kind == reply.KindNull || r.value.Kind == reply.KindNullArray
}

// Bytes returns a string, or the digits of a number.
func (r Reply) Bytes() ([]byte, error) {
	switch v := &r.value; v.Kind {
	case reply.KindNull, reply.KindNullArray:
		return nil, errNull
	case reply.KindError:
		// An element of a list can be an error, for example in the reply of a script.
		return nil, commandError(v.Text)
	case reply.KindBulk:
		return nonNil(v.Data), nil
	case reply.KindStatus, reply.KindText, reply.KindVerbatim, reply.KindBigNumber, reply.KindDecimal:
		return []byte(v.Text), nil
	case reply.KindInt, reply.KindBool:
		return strconv.AppendInt(nil, v.N, 10), nil
	case reply.KindDouble:
		return reply.AppendDouble(nil, v.Float), nil
	}
	return nil, errIsAList
}

// Text returns the same as Bytes in a string.
func (r Reply) Text() (string, error) {
	b, err := r.Bytes()
	return string(b), err
}

// Int returns an integer. Commands reply 1 for true and 0 for false.
func (r Reply) Int() (int64, error) {
	text, err := r.Text()
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, errors.New("the reply is not an integer")
	}
	return n, nil
}

// Float returns a number.
func (r Reply) Float() (float64, error) {
	if r.value.Kind == reply.KindDouble {
		return r.value.Float, nil
	}
	text, err := r.Text()
	if err != nil {
		return 0, err
	}
	f, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return 0, errors.New("the reply is not a number")
	}
	return f, nil
}

// List returns the elements of a list, set or map. As in RESP2, the keys and values of a map alternate.
func (r Reply) List() ([]Reply, error) {
	switch v := &r.value; v.Kind {
	case reply.KindNull, reply.KindNullArray:
		return nil, errNull
	case reply.KindBulks, reply.KindBulkMap, reply.KindBulkSet:
		return toReplies(v.List, 1, func(b [][]byte) reply.Reply {
			if b[0] == nil {
				return reply.Null()
			}
			return reply.Bulk(b[0])
		}), nil
	case reply.KindPairMap:
		return toReplies(v.Elems, 2, func(pair []reply.Reply) reply.Reply { return reply.Array(pair...) }), nil
	case reply.KindArray, reply.KindMap, reply.KindSet, reply.KindPairs:
		return toReplies(v.Elems, 1, func(e []reply.Reply) reply.Reply { return e[0] }), nil
	}
	return nil, errNoList
}

// toReplies converts each group of n elements into one Reply.
func toReplies[T any](elements []T, n int, convert func([]T) reply.Reply) []Reply {
	replies := make([]Reply, 0, len(elements)/n)
	for ; len(elements) >= n; elements = elements[n:] {
		replies = append(replies, Reply{convert(elements[:n])})
	}
	return replies
}

// Strings returns the elements of a list of strings or numbers. None may be null.
func (r Reply) Strings() ([]string, error) {
	list, err := r.bytes()
	if err != nil {
		return nil, err
	}
	texts := make([]string, len(list))
	for i, b := range list {
		if b == nil {
			return nil, fmt.Errorf("element %d: %w", i, errNull)
		}
		texts[i] = string(b)
	}
	return texts, nil
}

// bytes returns the elements of a list of strings. Those that are null are nil.
func (r Reply) bytes() ([][]byte, error) {
	switch r.value.Kind {
	case reply.KindBulks, reply.KindBulkMap, reply.KindBulkSet:
		// Avoid a conversion, because the list may be huge.
		return r.value.List, nil
	}
	return convertChunks(r, 1, func(e []Reply) ([]byte, error) {
		if e[0].IsNull() {
			return nil, nil
		}
		return e[0].Bytes()
	})
}

// convertChunks converts the elements of a list, n at a time.
func convertChunks[T any](r Reply, n int, convert func([]Reply) (T, error)) ([]T, error) {
	list, err := r.List()
	if err != nil {
		return nil, err
	}
	if len(list)%n != 0 {
		return nil, errUnexpectedReply
	}
	values := make([]T, 0, len(list)/n)
	for ; len(list) > 0; list = list[n:] {
		value, err := convert(list[:n])
		if err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return values, nil
}
