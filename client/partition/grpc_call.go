package partition

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// refusalReason marks the status of a NotOwnerError.
	refusalReason = "NOT_OWNER"
	// refusalsMax limits how long a call is repeated. Refusals last longer only if caller and worker use different keys.
	refusalsMax = time.Minute
)

// GRPCStatus makes a gRPC server send the error as codes.Unavailable, with an ErrorInfo whose reason is NOT_OWNER.
func (e *NotOwnerError) GRPCStatus() *status.Status {
	// This fails only for codes.OK, or for a message that cannot be encoded.
	s, _ := status.New(codes.Unavailable, e.Error()).WithDetails(&errdetails.ErrorInfo{Domain: scheme, Reason: refusalReason})
	return s
}

func isRefusal(err error) bool {
	return err != nil && slices.ContainsFunc(status.Convert(err).Details(), func(detail any) bool {
		info, _ := detail.(*errdetails.ErrorInfo)
		return info.GetDomain() == scheme && info.GetReason() == refusalReason
	})
}

// codedError is an error for both errors.Is and status.Code.
type codedError struct {
	code codes.Code
	err  error
}

// Error has the form of gRPC's own errors.
func (e *codedError) Error() string { return e.GRPCStatus().String() }

// Unwrap returns the error without its code.
func (e *codedError) Unwrap() error { return e.err }

// GRPCStatus is what package status looks for.
func (e *codedError) GRPCStatus() *status.Status { return status.New(e.code, e.err.Error()) }

// interceptor retries the calls of a Directory.Dial connection that had no effect: a worker refused a unary call because it
// does not own the key, or was lost before the call was sent. It runs last, so the program's interceptors see each call
// once.
type interceptor struct {
	// defaults is the result of readDefaults.
	defaults *grpc.ClientConn
}

// configure applies the program's default service config to a call. The call's own options override it.
func (i interceptor) configure(ctx context.Context, method string, options []grpc.CallOption) (
	context.Context, context.CancelFunc, []grpc.CallOption) {
	config, cancel := i.defaults.GetMethodConfig(method), func() {}
	if config.Timeout != nil && *config.Timeout >= 0 {
		ctx, cancel = context.WithTimeout(ctx, *config.Timeout)
	}
	waitForReady := grpc.WaitForReady(config.WaitForReady == nil || *config.WaitForReady)
	return ctx, cancel, slices.Concat([]grpc.CallOption{waitForReady}, options)
}

// invoke is a grpc.UnaryClientInterceptor. It never returns a refusal: if the caller is a handler that passes the error
// on, its own caller must not take that for a call without an effect.
func (i interceptor) invoke(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption) error {
	ctx, cancel, options := i.configure(ctx, method, options)
	defer cancel()
	for began, refusals := time.Now(), 0; ; refusals++ {
		attemptCtx, a := beginAttempt(ctx)
		err := invoke(attemptCtx, method, request, reply, cc, options...)
		a.cancel()
		switch {
		case err != nil && a.wasLostUnsent():
		case !isRefusal(err):
			return a.explain(err)
		case time.Since(began) > refusalsMax:
			return status.Error(codes.Unavailable, status.Convert(err).Message())
		case !pause(ctx, refusals, requestPauseMax):
			return status.Errorf(status.FromContextError(ctx.Err()).Code(), "%v: %s", ctx.Err(), status.Convert(err).Message())
		}
	}
}

// newStream is a grpc.StreamClientInterceptor.
func (i interceptor) newStream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
	options ...grpc.CallOption) (grpc.ClientStream, error) {
	ctx, cancel, options := i.configure(ctx, method, options)
	for {
		attemptCtx, a := beginAttempt(ctx)
		stream, err := open(attemptCtx, desc, cc, method, append(options, grpc.OnFinish(func(error) { a.cancel() }))...)
		if err == nil {
			context.AfterFunc(attemptCtx, cancel)
			return attemptStream{stream, a}, nil
		}
		a.cancel()
		if !a.wasLostUnsent() {
			cancel()
			return nil, a.explain(err)
		}
	}
}

// attemptKey is the key of an *attempt in a context.
type attemptKey struct{}

// attempt is one try to send a call. The picker ties it to the lease of the chosen worker, whose loss cancels it.
type attempt struct {
	cancel context.CancelFunc
	// maybeSent is false only if no worker can have run the call.
	maybeSent atomic.Bool
	// lost is the lease whose loss has cancelled the attempt, or nil.
	lost atomic.Pointer[workerLease]
}

func beginAttempt(ctx context.Context) (context.Context, *attempt) {
	a := new(attempt)
	ctx, a.cancel = context.WithCancel(ctx)
	return context.WithValue(ctx, attemptKey{}, a), a
}

// tie makes the loss of a lease cancel the attempt. gRPC calls the result when it is done with the picked connection.
func (a *attempt) tie(lease *workerLease) func(balancer.DoneInfo) {
	a.maybeSent.Store(true)
	untie := lease.add(a)
	return func(info balancer.DoneInfo) {
		untie()
		a.maybeSent.Store(info.BytesSent)
	}
}

// abort cancels the attempt because of the loss of a lease. It does not block.
func (a *attempt) abort(lease *workerLease) {
	a.lost.Store(lease)
	a.cancel()
}

// wasLostUnsent reports whether a failed attempt can go to the next owner. It may have waited for its turn on a connection
// whose worker limits the number of concurrent calls.
func (a *attempt) wasLostUnsent() bool { return a.lost.Load() != nil && !a.maybeSent.Load() }

// explain replaces an error that stems from the loss of a lease. A response that has arrived first stands.
func (a *attempt) explain(err error) error {
	if lease := a.lost.Load(); lease != nil && status.Code(err) == codes.Canceled {
		return lease.lostError()
	}
	return err
}

// attemptStream explains the errors of a stream.
type attemptStream struct {
	grpc.ClientStream
	attempt *attempt
}

// SendMsg implements grpc.ClientStream.
func (s attemptStream) SendMsg(m any) error { return s.attempt.explain(s.ClientStream.SendMsg(m)) }

// RecvMsg implements grpc.ClientStream.
func (s attemptStream) RecvMsg(m any) error { return s.attempt.explain(s.ClientStream.RecvMsg(m)) }
