package virtual

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

const (
	// largeWriteBytes is the combined size of request and response above which a write waits for its group's admission
	// window, which limits the bytes in flight. All writes of an etcd share one queue at the leader, and large ones must
	// not delay lease renewals there.
	largeWriteBytes = 16 << 10
	// rangeGuessBytes is the assumed size of a response that contains a range, until the leader reports the real size.
	rangeGuessBytes = 512 << 10
	// windowWaitMax limits the wait for the window.
	windowWaitMax = 30 * time.Second
)

// write runs a command that may change data, and returns its response. If the response exceeds the reserved memory, the
// leader refuses the command. The method then waits for more memory and retries.
func (e Etcd) write(ctx context.Context, run *flotillav1.Run, guessedBytes int) (answer []byte, err error) {
	for neededBytes := 0; ctx.Err() == nil; {
		answer, neededBytes, err = e.submitWrite(ctx, run, neededBytes, run.SizeVT()+max(neededBytes, guessedBytes))
		if neededBytes == 0 {
			return answer, err
		}
		if e.memory.Accept(neededBytes) {
			continue
		}
		if err := e.memory.Await(neededBytes); err != nil {
			return nil, err
		}
	}
	return nil, status.FromContextError(ctx.Err()).Err()
}

// submitWrite gets a turn and submits a write. responseBytes is the approximate size of the response, if known. A large
// write first reserves windowBytes in the admission window of its group.
func (e Etcd) submitWrite(ctx context.Context, run *flotillav1.Run, responseBytes, windowBytes int) (answer []byte, neededBytes int, err error) {
	leaveWindow := func() {}
	if windowBytes > largeWriteBytes && e.Scheduler != nil {
		leaveWindow, err = e.enterWindow(ctx, windowBytes)
		if err != nil {
			return nil, 0, ErrOverloaded
		}
	}
	turn, err := e.Scheduler.take(ctx, e.Name)
	if err != nil {
		leaveWindow()
		return nil, 0, err
	}
	if e.memory == nil {
		return e.submit(ctx, turn, run, 0 /* limit */, leaveWindow)
	}
	return e.submit(ctx, turn, run, max(admit.AllowanceMax, responseBytes+responseBytes/8), leaveWindow)
}

func (e Etcd) enterWindow(ctx context.Context, bytes int) (leave func(), err error) {
	ctx, cancel := admit.BeforeDeadline(ctx, bytes)
	defer cancel()
	ctx, cancel = context.WithTimeout(ctx, windowWaitMax)
	defer cancel()
	return admit.OwnerOf(ctx).Enter(ctx, e.Scheduler.window(e.Name), bytes)
}

// guessResponseBytes returns rangeGuessBytes if a request may return the values of many keys, and otherwise zero.
func guessResponseBytes(request any) (bytes int) {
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
				bytes = max(bytes, guessResponseBytes(op.GetRequestRange()), guessResponseBytes(op.GetRequestDeleteRange()), guessResponseBytes(op.GetRequestTxn()))
			}
		}
	}
	return bytes
}
