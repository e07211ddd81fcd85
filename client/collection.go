package client

import (
	"context"
	"maps"
	"slices"
)

// collection holds what Hash, List, Set, SortedSet and Stream have in common: the key, the client and the read options.
type collection struct {
	client      *Client
	key         string
	readOptions []ReadOption
	// tx is the transaction in which the commands run, or nil.
	tx *Tx
}

// newCollection is for the method of Client with the given name.
func newCollection(c *Client, call, key string, options []ReadOption) collection {
	c.mistakeLog.warn(call, readMistakes(options)...)
	return collection{client: c, key: key, readOptions: options}
}

func (c collection) do(ctx context.Context, name string, args ...any) (Reply, error) {
	return c.run(ctx, CommandOp(name, args...))
}

func (c collection) run(ctx context.Context, op Op) (Reply, error) {
	if c.tx != nil {
		return c.tx.observe(op)
	}
	return c.client.command(ctx, op, c.readOptions)
}

// runAndConvert runs a command and converts its reply.
func runAndConvert[T any](ctx context.Context, c collection, convert func(Reply) (T, error), name string, args ...any) (T, error) {
	op := CommandOp(name, args...)
	r, err := c.run(ctx, op)
	if err != nil {
		var none T
		return none, err
	}
	v, err := convert(r)
	if err != nil {
		return v, op.wrapError(err)
	}
	return v, nil
}

// runOnElements runs a command on some elements of a key, and returns its integer reply. It sends nothing if elements is empty.
func runOnElements[T string | []byte](ctx context.Context, c collection, name string, elements []T) (int64, error) {
	if len(elements) == 0 {
		return 0, nil
	}
	return runAndConvert(ctx, c, Reply.Int, name, append([]any{c.key}, toAnySlice(elements)...)...)
}

func toAnySlice[T any](list []T) []any {
	values := make([]any, len(list))
	for i, v := range list {
		values[i] = v
	}
	return values
}

// flattenFields returns alternating names and values, sorted by name.
func flattenFields(fields map[string][]byte) []any {
	var args []any
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		args = append(args, name, fields[name])
	}
	return args
}

// fieldsOf converts a reply of alternating names and values into a map.
func fieldsOf(r Reply) (map[string][]byte, error) {
	list, err := r.bytes()
	if err != nil {
		return nil, err
	}
	fields := make(map[string][]byte, len(list)/2)
	for ; len(list) >= 2; list = list[2:] {
		fields[string(list[0])] = list[1]
	}
	return fields, nil
}
