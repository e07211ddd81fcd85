package client

import "context"

// SortedSet is a key that holds distinct strings in the order of their scores. Members with equal scores are
// in the order of their bytes. Make it with Client.SortedSet.
type SortedSet struct {
	collection
	descending bool
}

// ScoredMember is a member of a sorted set.
type ScoredMember struct {
	Member string
	Score  float64
}

// SortedSet returns the sorted set in a key. Nothing is sent. If the key does not exist, the set is empty, and
// the first write creates it. The options are for reads.
func (c *Client) SortedSet(key string, options ...ReadOption) SortedSet {
	return SortedSet{collection: newCollection(c, "SortedSet", key, options)}
}

// Descending returns the same set for reads that begin with the highest score. It changes what Rank, Range and
// RangeByScore return.
func (z SortedSet) Descending() SortedSet {
	z.descending = true
	return z
}

// Add adds a member, or changes its score.
func (z SortedSet) Add(ctx context.Context, member string, score float64) error {
	_, err := z.do(ctx, "ZADD", z.key, score, member)
	return err
}

// Incr adds the given amount to the score of a member and returns the sum. A member that does not exist counts as 0.
func (z SortedSet) Incr(ctx context.Context, member string, by float64) (float64, error) {
	return runAndConvert(ctx, z.collection, Reply.Float, "ZINCRBY", z.key, by, member)
}

// Remove removes members and returns how many of them existed.
func (z SortedSet) Remove(ctx context.Context, members ...string) (int64, error) {
	return runOnElements(ctx, z.collection, "ZREM", members)
}

// Score returns the score of a member. If the member does not exist, the error matches ErrNotFound.
func (z SortedSet) Score(ctx context.Context, member string) (float64, error) {
	return runAndConvert(ctx, z.collection, Reply.Float, "ZSCORE", z.key, member)
}

// Rank returns the position of a member, from 0. If the member does not exist, the error matches ErrNotFound.
func (z SortedSet) Rank(ctx context.Context, member string) (int64, error) {
	name := "ZRANK"
	if z.descending {
		name = "ZREVRANK"
	}
	return runAndConvert(ctx, z.collection, Reply.Int, name, z.key, member)
}

// Range returns the members from position first to position last, inclusive. Positions count from 0, and
// negative ones from the end: Range(ctx, 0, -1) returns all.
func (z SortedSet) Range(ctx context.Context, first, last int64) ([]ScoredMember, error) {
	z.client.mistakeLog.warnIf(arePositionsReversed(first, last), "SortedSet.Range", reversedPositions)
	name := "ZRANGE"
	if z.descending {
		name = "ZREVRANGE"
	}
	return runAndConvert(ctx, z.collection, scoredMembers, name, z.key, first, last, "WITHSCORES")
}

// RangeByScore returns the members whose scores are in the closed interval [low, high]. If limit is positive, it
// returns at most that many.
func (z SortedSet) RangeByScore(ctx context.Context, low, high float64, limit int) ([]ScoredMember, error) {
	z.client.mistakeLog.warnIf(low > high, "SortedSet.RangeByScore", "low is above high, so the range is empty: low comes first even with Descending")
	name, from, to := "ZRANGEBYSCORE", low, high
	if z.descending {
		name, from, to = "ZREVRANGEBYSCORE", high, low
	}
	if limit <= 0 {
		limit = -1
	}
	return runAndConvert(ctx, z.collection, scoredMembers, name, z.key, from, to, "WITHSCORES", "LIMIT", 0, limit)
}

// Len returns the number of members.
func (z SortedSet) Len(ctx context.Context) (int64, error) {
	return runAndConvert(ctx, z.collection, Reply.Int, "ZCARD", z.key)
}

func scoredMembers(r Reply) ([]ScoredMember, error) {
	return convertChunks(r, 2, func(pair []Reply) (m ScoredMember, err error) {
		m.Member, err = pair[0].Text()
		if err == nil {
			m.Score, err = pair[1].Float()
		}
		return m, err
	})
}
