package resp

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Redis fails no scan, so programs mistake an error, or their own timeout, for the end. A garbage collector then deletes
// what it has not seen. So a step whose shard is unavailable returns an empty page, with a cursor to the same place.

// scanWait is how long a step of a scan waits for its shard. It is well below the read timeouts of clients.
const scanWait = time.Second

// isOutage reports whether a request for a shard has failed for a reason that may pass. Waiting does not bring back data
// that is damaged or lost, or that no group has.
func isOutage(m *shardmap.Map, shard shardmap.ShardID, resp *flotillav1.Response, err error) bool {
	kind := cmp.Or(refusals.Of(err), refusals.OfResponse(resp.GetRefusal(), resp.GetMessage()))
	code := answerCode(resp, err)
	// A read that travels with writes shares the fate of their session.
	isTemporary := pipeline.IsRetryTimeout(code) || code == flotillav1.Code_SESSION_EXPIRED
	if !isTemporary || kind == refusals.Damaged || m == nil || slices.Contains(m.LostShards, shard) {
		return false
	}
	group, _ := m.Group(m.Shards[shard].Group)
	return len(group.Members) > 0
}

func scanPage(cursor uint64, elements [][]byte) reply.Reply {
	return reply.Array(reply.Text(strconv.FormatUint(cursor, 10)), reply.Bulks(elements))
}

func (r *request) hasOnlyBriefScans() bool {
	for i := range r.CommandCount() {
		if !r.Slot(i).(*slot).isBriefScan {
			return false
		}
	}
	return true
}
