package virtual

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
)

const (
	// largeWriteBytes is the size above which a write, together with its answer, waits for the window of its group. All
	// writes of an etcd share one queue at the leader, and renewals of leases must get through that quickly.
	largeWriteBytes = 16 << 10
	// rangeGuessBytes is what a range in the answer counts for, until the leader has told its size.
	rangeGuessBytes = 512 << 10
	// windowWaitMax limits that wait.
	windowWaitMax = 30 * time.Second
)

// write returns the answer to a command that may have an effect. If there is no room for the answer, the leader refuses
// the command, and it is sent again when there is.
func (e Etcd) write(ctx context.Context, run *flotillav1.Run, guess int) (answer []byte, err error) {
	for need := 0; ctx.Err() == nil; {
		answer, need, err = e.submitWrite(ctx, run, need, run.SizeVT()+max(need, guess))
		if need == 0 {
			return answer, err
		}
		if e.room.Accept(need) {
			continue
		}
		if err := e.room.Await(need); err != nil {
			return nil, err
		}
	}
	return nil, status.FromContextError(ctx.Err()).Err()
}

// submitWrite is submit for a write whose answer is known to have about the expected length. It takes bytes of the window.
func (e Etcd) submitWrite(ctx context.Context, run *flotillav1.Run, expected, bytes int) (answer []byte, need int, err error) {
	leave := func() {}
	if bytes > largeWriteBytes && e.Turns != nil {
		leave, err = e.enterWindow(ctx, bytes)
		if err != nil {
			return nil, 0, ErrOverloaded
		}
	}
	turn, err := e.Turns.take(ctx, e.Name)
	if err != nil {
		leave()
		return nil, 0, err
	}
	if e.room == nil {
		return e.submit(ctx, turn, run, 0, leave)
	}
	return e.submit(ctx, turn, run, max(admit.Small, expected+expected/8), leave)
}

func (e Etcd) enterWindow(ctx context.Context, bytes int) (leave func(), err error) {
	ctx, cancel := admit.BeforeDeadline(ctx, bytes)
	defer cancel()
	ctx, cancel = context.WithTimeout(ctx, windowWaitMax)
	defer cancel()
	return admit.OwnerOf(ctx).Enter(ctx, e.Turns.window(e.Name), bytes)
}

// guessAnswer returns rangeGuessBytes if a request may return the values of many keys, and otherwise zero.
func guessAnswer(request any) (bytes int) {
	switch q := request.(type) {
	case *pb.RangeRequest:
		if len(q.GetRangeEnd()) > 0 && !q.CountOnly && !q.KeysOnly && q.Limit != 1 {
			return rangeGuessBytes
		}
	case *pb.DeleteRangeRequest:
		if len(q.GetRangeEnd()) > 0 && q.PrevKv {
			return rangeGuessBytes
		}
	case *pb.TxnRequest:
		for _, branch := range [][]*pb.RequestOp{q.GetSuccess(), q.GetFailure()} {
			for _, op := range branch {
				bytes = max(bytes, guessAnswer(op.GetRequestRange()), guessAnswer(op.GetRequestDeleteRange()), guessAnswer(op.GetRequestTxn()))
			}
		}
	}
	return bytes
}
