package client

import "context"

// Hash is a key that holds fields with values. Make it with Client.Hash.
type Hash struct{ collection }

// Hash returns the hash in a key. Nothing is sent. If the key does not exist, the hash is empty, and the
// first write creates it. The options are for reads.
func (c *Client) Hash(key string, options ...ReadOption) Hash {
	return Hash{newCollection(c, "Hash", key, options)}
}

// Get returns the value of a field. If the field does not exist, the error matches ErrNotFound.
func (h Hash) Get(ctx context.Context, field string) ([]byte, error) {
	return runAndConvert(ctx, h.collection, Reply.Bytes, "HGET", h.key, field)
}

// MultiGet atomically reads the given fields, and returns those that exist.
func (h Hash) MultiGet(ctx context.Context, fields ...string) (map[string][]byte, error) {
	valueByField := make(map[string][]byte, len(fields))
	if len(fields) == 0 {
		return valueByField, nil
	}
	values, err := runAndConvert(ctx, h.collection, Reply.bytes, "HMGET", append([]any{h.key}, toAnySlice(fields)...)...)
	switch {
	case err != nil:
		return nil, err
	case len(values) != len(fields):
		return nil, errUnexpectedReply
	}
	for i, value := range values {
		if value != nil {
			valueByField[fields[i]] = value
		}
	}
	return valueByField, nil
}

// All returns all fields.
func (h Hash) All(ctx context.Context) (map[string][]byte, error) {
	return runAndConvert(ctx, h.collection, fieldsOf, "HGETALL", h.key)
}

// Len returns the number of fields.
func (h Hash) Len(ctx context.Context) (int64, error) {
	return runAndConvert(ctx, h.collection, Reply.Int, "HLEN", h.key)
}

// Put writes a field.
func (h Hash) Put(ctx context.Context, field string, value []byte) error {
	_, err := h.do(ctx, "HSET", h.key, field, value)
	return err
}

// MultiPut writes several fields in one atomic step. Other fields remain.
func (h Hash) MultiPut(ctx context.Context, fields map[string][]byte) error {
	if len(fields) == 0 {
		return nil
	}
	_, err := h.do(ctx, "HSET", append([]any{h.key}, flattenFields(fields)...)...)
	return err
}

// Incr adds the given amount to the decimal 64-bit integer in a field and returns the sum. A field that does not exist
// counts as 0. Errors include ErrNotAnInteger and ErrOverflow.
func (h Hash) Incr(ctx context.Context, field string, by int64) (int64, error) {
	return runAndConvert(ctx, h.collection, Reply.Int, "HINCRBY", h.key, field, by)
}

// Delete deletes fields and returns how many of them existed.
func (h Hash) Delete(ctx context.Context, fields ...string) (int64, error) {
	return runOnElements(ctx, h.collection, "HDEL", fields)
}
