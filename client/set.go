package client

import "context"

// Set is a key that holds distinct strings. Make it with Client.Set.
type Set struct{ collection }

// Set returns the set in a key. Nothing is sent. If the key does not exist, the set is empty, and the first
// Add creates it. The options are for reads.
func (c *Client) Set(key string, options ...ReadOption) Set {
	return Set{newCollection(c, "Set", key, options)}
}

// Add adds members and returns how many of them are new.
func (s Set) Add(ctx context.Context, members ...string) (int64, error) {
	return runOnElements(ctx, s.collection, "SADD", members)
}

// Remove removes members and returns how many of them existed.
func (s Set) Remove(ctx context.Context, members ...string) (int64, error) {
	return runOnElements(ctx, s.collection, "SREM", members)
}

// Has reports whether the set has a member.
func (s Set) Has(ctx context.Context, member string) (bool, error) {
	n, err := runAndConvert(ctx, s.collection, Reply.Int, "SISMEMBER", s.key, member)
	return n == 1, err
}

// Members returns all members, in no particular order.
func (s Set) Members(ctx context.Context) ([]string, error) {
	return runAndConvert(ctx, s.collection, Reply.Strings, "SMEMBERS", s.key)
}

// Len returns the number of members.
func (s Set) Len(ctx context.Context) (int64, error) {
	return runAndConvert(ctx, s.collection, Reply.Int, "SCARD", s.key)
}
