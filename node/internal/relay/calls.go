package relay

import (
	"context"

	"google.golang.org/grpc"
)

// DialOptions returns options that make a gRPC connection dial through the route and report its outstanding calls. They
// are for an owner that does not call RequestsSent and RequestsEnded itself.
func (rt *Route) DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithContextDialer(rt.Dial),
		grpc.WithChainUnaryInterceptor(rt.call),
		grpc.WithChainStreamInterceptor(rt.openStream),
	}
}

func (rt *Route) call(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	rt.RequestsSent(1)
	defer rt.RequestsEnded(1)
	return invoke(ctx, method, request, reply, cc, options...)
}

func (rt *Route) openStream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	rt.RequestsSent(1)
	defer rt.RequestsEnded(1)
	s, err := open(ctx, desc, cc, method, options...)
	if err != nil {
		return nil, err
	}
	return routedStream{s, rt}, nil
}

type routedStream struct {
	grpc.ClientStream
	route *Route
}

func (s routedStream) SendMsg(m any) error {
	// This reports a message that may get no response.
	s.route.RequestsSent(0)
	return s.ClientStream.SendMsg(m)
}
