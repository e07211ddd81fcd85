// Package replicas reads the local state of a node's replicas, so that tests can compare nodes.
package replicas

import (
	"context"
	"crypto/sha256"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Shard names a shard and the group that serves it. It is a row of flotilla shard list -o json.
type Shard struct {
	Shard uint64 `json:"shard"`
	Group uint64 `json:"group"`
}

// Digest hashes all keys, values and versions in the replicas of one node. It uses follower reads, which the node
// serves from its own state once it has applied all that its leader has committed.
func Digest(ctx context.Context, kv flotillav1.KVClient, shards []Shard) (digest string, keys int, err error) {
	hash := sha256.New()
	for _, s := range shards {
		var start []byte
		for hasMore := true; hasMore; {
			page, err := scanPage(ctx, kv, s, start)
			if err != nil {
				return "", 0, err
			}
			for _, pair := range page.GetPairs() {
				fmt.Fprintf(hash, "%q %q %d\n", pair.GetKey(), pair.GetValue(), pair.GetVersion())
			}
			keys += len(page.GetPairs())
			start, hasMore = page.GetNext(), len(page.GetNext()) > 0
		}
	}
	return fmt.Sprintf("%x", hash.Sum(nil)), keys, nil
}

// leaderlessMax is how long a read is retried while a replica has no leader. After that, the replica is assumed to be
// missing on that node.
const leaderlessMax = 10 * time.Second

// scanPage reads one page of a shard's keys. It retries only while the replica is briefly without a leader.
func scanPage(ctx context.Context, kv flotillav1.KVClient, s Shard, start []byte) (*flotillav1.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, wait.Deadline)
	defer cancel()
	began := time.Now()
	for {
		response, err := kv.Do(ctx, FollowerScan(s, start))
		switch {
		case err != nil:
			return nil, fmt.Errorf("read shard %d of group %d: %w", s.Shard, s.Group, err)
		case response.Code == flotillav1.Code_OK:
			return response.Results[0], nil
		case response.Code != flotillav1.Code_NOT_LEADER && response.Code != flotillav1.Code_UNAVAILABLE, time.Since(began) > leaderlessMax:
			return nil, fmt.Errorf("read shard %d of group %d: %v %s", s.Shard, s.Group, response.Code, response.Message)
		}
	}
}

// FollowerScan returns a request for the page of a shard that begins at start.
func FollowerScan(s Shard, start []byte) *flotillav1.Request {
	return &flotillav1.Request{
		Shard: s.Shard, Group: s.Group, Follower: true,
		Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Start: start}}}},
	}
}
