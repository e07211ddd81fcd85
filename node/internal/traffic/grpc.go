package traffic

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/node/internal/compression"
)

// This file has the gRPC codecs and interceptors through which Peers counts and compresses the messages between nodes.

// addrHeader is the key of the metadata with the caller's Options.Addr.
const addrHeader = "flotilla-node-addr-bin"

// expandingCodec also decodes compressed messages.
type expandingCodec struct {
	wire.Codec
	peers *Peers
}

// Unmarshal implements encoding.CodecV2.
func (c expandingCodec) Unmarshal(data mem.BufferSlice, v any) error {
	if !compression.IsCompressed(data) {
		return c.Codec.Unmarshal(data, v)
	}
	expanded, err := c.peers.compressor.Expand(data)
	if err != nil {
		return err
	}
	defer expanded.Free()
	return c.Codec.Unmarshal(expanded, v)
}

// callCodec encodes the messages of one call for the node at its other end.
type callCodec struct {
	expandingCodec
	addr string
	kind kind
}

func (p *Peers) newCallCodec(addr, method string) *callCodec {
	return &callCodec{expandingCodec{wire.NewCodec(), p}, addr, kindOf(method)}
}

// Marshal implements encoding.CodecV2.
func (c *callCodec) Marshal(v any) (mem.BufferSlice, error) {
	message, err := c.Codec.Marshal(v)
	if err != nil {
		return nil, err
	}
	return c.peers.prepare(c.addr, c.kind, message), nil
}

// DialOptions are the options for a connection to another node.
func (p *Peers) DialOptions() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(p.call), grpc.WithChainStreamInterceptor(p.openStream)}
}

func (p *Peers) call(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	return invoke(p.withAddr(ctx), method, request, reply, cc, p.withCodec(options, cc, method)...)
}

func (p *Peers) openStream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	return open(p.withAddr(ctx), desc, cc, method, p.withCodec(options, cc, method)...)
}

func (p *Peers) withAddr(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, addrHeader, p.options.Addr)
}

func (p *Peers) withCodec(options []grpc.CallOption, cc *grpc.ClientConn, method string) []grpc.CallOption {
	addr := strings.TrimPrefix(cc.Target(), "passthrough:///")
	return append(slices.Clip(options), grpc.ForceCodecV2(p.newCallCodec(addr, method)))
}

// ServerCodec extends a server's codec for the requests of nodes. It must not decode those of clients, which are admitted
// by their length.
func (p *Peers) ServerCodec(plain wire.Codec) encoding.CodecV2 { return expandingCodec{plain, p} }

// ServerOptions are the options for a server of package admitrpc. They encode the replies to nodes, so they must precede
// all interceptors that look at replies.
func (p *Peers) ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(p.serveCall), grpc.ChainStreamInterceptor(p.serveStream)}
}

func (p *Peers) serveCall(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	reply, err := handle(ctx, request)
	if err != nil || isFromClient(ctx) {
		return reply, err
	}
	return p.newCallCodec(callerAddr(ctx), info.FullMethod).encodeReply(reply)
}

func (p *Peers) serveStream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	if ctx := stream.Context(); !isFromClient(ctx) {
		stream = nodeStream{stream, p.newCallCodec(callerAddr(ctx), info.FullMethod)}
	}
	return handle(service, stream)
}

func isFromClient(ctx context.Context) bool { return admit.OwnerOf(ctx) != nil }

func callerAddr(ctx context.Context) string {
	if addrs := metadata.ValueFromIncomingContext(ctx, addrHeader); len(addrs) == 1 {
		return addrs[0]
	}
	return ""
}

// encodeReply exists because gRPC does not let a server choose a codec for each call.
func (c *callCodec) encodeReply(reply any) (wire.Encoded, error) {
	message, err := c.Marshal(reply)
	if err != nil {
		return nil, status.Errorf(codes.Internal, "grpc: error while marshaling: %v", err)
	}
	return wire.Encoded(message), nil
}

// nodeStream is a stream that another node has opened.
type nodeStream struct {
	grpc.ServerStream
	codec *callCodec
}

// SendMsg implements grpc.ServerStream.
func (s nodeStream) SendMsg(m any) error {
	encoded, err := s.codec.encodeReply(m)
	if err != nil {
		return err
	}
	return s.ServerStream.SendMsg(encoded)
}
