package node

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

// TestGoRedisCanReadTheExpiryOfAnOwnedKey sends the commands directly, in a transaction, and in one that runs at the leader.
// go-redis converts each reply to a time.Duration, which overflows beyond 292 years.
func TestGoRedisCanReadTheExpiryOfAnOwnedKey(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		r, ctx := cl.createCluster(1)[0].redis(), t.Context()
		kv := cl.Client()
		mustBeNil(t, succeed(kv.NewOwner(ctx))(t).Put(ctx, "owned", nil))
		mark := succeed(kv.Get(ctx, "owned"))(t).Expires
		mustBeNil(t, r.Do(ctx, "SET", "ordinary", "", "PXAT", mark.UnixMilli()).Err())
		want, epoch := time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC), time.Unix(0, 0)
		atLeader := r.TxPipeline()
		atLeader.HLen(ctx, "hash")
		for _, p := range []redis.Pipeliner{r.Pipeline(), r.TxPipeline(), atLeader} {
			origins := map[*redis.DurationCmd]time.Time{
				p.TTL(ctx, "owned"): time.Now(), p.PTTL(ctx, "owned"): time.Now(),
				p.ExpireTime(ctx, "owned"): epoch, p.PExpireTime(ctx, "owned"): epoch,
			}
			ordinary := p.Do(ctx, "PEXPIRETIME", "ordinary")
			succeed(p.Exec(ctx))(t)
			for command, origin := range origins {
				if got := origin.Add(command.Val()); got.Sub(want).Abs() > time.Minute {
					t.Errorf("%v means %v, want %v", command, got, want)
				}
			}
			if ordinary.Val() != mark.UnixMilli() {
				t.Errorf("%v, want %d", ordinary, mark.UnixMilli())
			}
		}
	})
}
