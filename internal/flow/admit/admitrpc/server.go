package admitrpc

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// Options configure a Server. All fields except Gate, Urgent, MayBeNode, IsNode and NodeCodec are
// required.
type Options struct {
	Gate        *admit.Gate
	Port        admit.Port
	Credentials credentials.TransportCredentials
	// MessageBytesMax limits a request. PartsBytesMax limits the memory of its nested messages and list elements once
	// they are decoded.
	MessageBytesMax, PartsBytesMax int
	// WindowBytes is how much a client can send on a stream that is not read. It is at least 64 KiB.
	WindowBytes int
	// ReadBufferBytes is the size of the buffer that each connection of a client keeps.
	ReadBufferBytes int
	// User returns the user of a connection, given its first call.
	User func(context.Context) string
	// Urgent lists the full names of the streaming methods whose small requests never wait.
	Urgent []string
	// MayBeNode reports whether a connection gets the windows of a node. It is nil if nodes do not use the port.
	MayBeNode func(wire.Dialer) bool
	// IsNode reports whether a connection is exempt from admission control, given its first
	// call. It may be nil too.
	IsNode func(context.Context) bool
	// NodeCodec extends the codec for the requests of nodes. Those of clients are decoded without it.
	NodeCodec func(wire.Codec) encoding.CodecV2
	Logger    *slog.Logger
}

// Server is a gRPC server with admission. Its methods behave like those of grpc.Server.
type Server struct {
	options Options
	codec   wire.Codec

	clients *grpc.Server
	// nodes serves the connections of other nodes, which it accepts from nodeConns.
	nodes     *grpc.Server
	nodeConns *Branch

	refusalLog rate.Sometimes
}

// NewServer returns a server. Interceptors in grpcOptions must be chained ones, and run after the admission. Window
// sizes in grpcOptions apply only to the connections of nodes.
func NewServer(o Options, grpcOptions ...grpc.ServerOption) *Server {
	s := &Server{
		options:    o,
		codec:      wire.NewServerCodec(o.PartsBytesMax),
		nodeConns:  NewBranch(context.Background(), new(net.TCPAddr)),
		refusalLog: rate.Sometimes{Interval: time.Minute},
	}
	// gRPC decodes only for nodes, because Call.receive reads the requests of clients.
	var grpcCodec encoding.CodecV2 = s.codec
	if o.NodeCodec != nil {
		grpcCodec = o.NodeCodec(s.codec)
	}
	newServer := func(specificOptions ...grpc.ServerOption) *grpc.Server {
		return grpc.NewServer(slices.Concat(grpcOptions, specificOptions, []grpc.ServerOption{
			grpc.StreamInterceptor(s.interceptStream),
			grpc.ForceServerCodecV2(grpcCodec),
			grpc.MaxRecvMsgSize(o.MessageBytesMax),
		})...)
	}
	s.clients = newServer(
		grpc.Creds(handshake{o.Credentials, s.accept}),
		grpc.StaticStreamWindowSize(int32(o.WindowBytes)),
		grpc.ReadBufferSize(o.ReadBufferBytes))
	s.nodes = newServer(grpc.Creds(handshake{o.Credentials, alreadyAccepted}), grpc.NumStreamWorkers(0))
	return s
}

// RegisterService implements grpc.ServiceRegistrar.
func (s *Server) RegisterService(description *grpc.ServiceDesc, service any) {
	wrapped := *description
	wrapped.Methods = slices.Clone(description.Methods)
	for i, method := range wrapped.Methods {
		wrapped.Methods[i].Handler = s.wrapUnary(method.Handler)
	}
	s.clients.RegisterService(&wrapped, service)
	s.nodes.RegisterService(&wrapped, service)
}

// GetServiceInfo returns the registered services.
func (s *Server) GetServiceInfo() map[string]grpc.ServiceInfo { return s.clients.GetServiceInfo() }

// Serve accepts connections until the server stops or the listener fails. It may be called once.
func (s *Server) Serve(listener net.Listener) error {
	var running sync.WaitGroup
	defer running.Wait()
	defer s.nodeConns.Close()
	running.Go(func() { _ = s.nodes.Serve(s.nodeConns) }) // Serve on a Branch fails only when the Branch is closed.
	return s.clients.Serve(listener)
}

// Stop closes the listener and all connections.
func (s *Server) Stop() {
	s.clients.Stop()
	s.nodes.Stop()
}

// GracefulStop closes the listener, and waits for the calls in progress.
func (s *Server) GracefulStop() {
	s.clients.GracefulStop()
	s.nodes.GracefulStop()
}

// wrapUnary adds admission to a handler. An interceptor cannot do that, because it runs after the request is read.
func (s *Server) wrapUnary(handle grpc.MethodHandler) grpc.MethodHandler {
	return func(service any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		call, err := BeginCall(ctx)
		if err != nil {
			return nil, err
		}
		if call == nil {
			return handle(service, ctx, decode, intercept)
		}
		defer call.End()
		call.conn.owner.CountRequests(1)
		call.isSingleRequest = true
		growStack(0)
		reply, err := handle(service, call, func(m any) error { return call.receive(m, decode) }, intercept)
		if err != nil {
			return nil, err
		}
		return call.encode(reply)
	}
}

// growStack grows the goroutine's stack to the size that a typical call needs. That is
// cheap while the stack is shallow. Otherwise the runtime would copy the stack deep in
// the decoder, and again in the handler. The index only keeps the compiler from removing
// the array.
//
//go:noinline
func growStack(index int) byte {
	var frame [4 << 10]byte
	frame[index]++
	return frame[len(frame)-1]
}

func (s *Server) interceptStream(service any, inner grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	call, err := BeginCall(inner.Context())
	if err != nil {
		return err
	}
	if call == nil {
		return handle(service, inner)
	}
	defer call.End()
	call.isSingleRequest = !info.IsClientStream
	call.urgent = slices.Contains(s.options.Urgent, info.FullMethod)
	return handle(service, &stream{ServerStream: inner, call: call})
}

// stream is a streaming call of a client.
type stream struct {
	grpc.ServerStream
	call *Call
	// failure is the first error of RecvMsg, which may have left a message half read.
	failure error
}

// Context implements grpc.ServerStream.
func (s *stream) Context() context.Context { return s.call }

// RecvMsg implements grpc.ServerStream.
func (s *stream) RecvMsg(m any) error {
	if s.failure != nil {
		return s.failure
	}
	s.call.Release()
	s.failure = s.call.receive(m, s.ServerStream.RecvMsg)
	if s.failure != nil || s.call.isSingleRequest {
		s.call.Release()
	}
	return s.failure
}

// SendMsg implements grpc.ServerStream.
func (s *stream) SendMsg(m any) error {
	encoded, err := s.call.encode(m)
	s.call.ReleaseReply()
	if err != nil {
		return err
	}
	return s.ServerStream.SendMsg(encoded)
}
