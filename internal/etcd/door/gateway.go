package door

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
)

// gateway serves gRPC services as JSON, at the paths that their descriptions name. etcd's own gateway would call them over another
// connection, which has neither the client's host name nor its certificate.
type gateway struct {
	*http.ServeMux
	s *Server
}

// Limits of a request. Its bytes are in base64.
const (
	bodyBytesMax = 2 * messageBytesMax
	bodyTimeout  = 30 * time.Second // unless it is a stream
)

var (
	toJSON   = protojson.MarshalOptions{UseProtoNames: true}
	fromJSON = protojson.UnmarshalOptions{DiscardUnknown: true}
)

func newGateway(s *Server) *gateway {
	g := &gateway{http.NewServeMux(), s}
	g.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, map[string]string{"etcdserver": serverVersion, "etcdcluster": clusterVersion, "storage": clusterVersion})
	})
	g.HandleFunc("GET /health", g.health)
	probes := map[string]func() bool{"/livez": func() bool { return true }, "/readyz": s.options.Ready}
	for path, passes := range probes {
		g.HandleFunc("GET "+path, probe(passes))
		g.HandleFunc("GET "+path+"/{check}", probe(passes))
	}
	return g
}

// probe answers a question about the node. It tells nothing of a virtual etcd, so it needs no rights.
func probe(passes func() bool) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if !passes() {
			http.Error(w, "the node is not ready", http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = io.WriteString(w, "ok\n") // the client may be gone
	}
}

// ServeHTTP implements http.Handler. Browsers are refused: any page could send a request in the name of their certificate.
func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Origin") != "" {
		writeError(w, status.Error(codes.PermissionDenied, "the etcd port does not serve web pages"))
		return
	}
	g.ServeMux.ServeHTTP(w, r)
}

// RegisterService implements grpc.ServiceRegistrar.
func (g *gateway) RegisterService(d *grpc.ServiceDesc, service any) {
	for _, m := range d.Methods {
		g.route(d.ServiceName, m.MethodName, func(x *exchange) error {
			admit.OwnerOf(x.call).CountRequests(1)
			x.source.timed = http.NewResponseController(x.w)
			x.source.startTimeout()
			a, err := m.Handler(service, x.call, x.receiveOnly, g.s.observeCall)
			if err != nil {
				return err
			}
			return x.write("", a, "")
		})
	}
	for _, m := range d.Streams {
		info := &grpc.StreamServerInfo{FullMethod: "/" + d.ServiceName + "/" + m.StreamName}
		g.route(d.ServiceName, m.StreamName, func(x *exchange) error {
			x.single = !m.ClientStreams
			x.w.Header().Set("Connection", "close") // a stream may end with a part of its body unread, and the next request would fail
			if err := http.NewResponseController(x.w).EnableFullDuplex(); err != nil {
				return err
			}
			return g.s.observeStream(service, x, info, m.Handler)
		})
	}
}

// pathsOf returns the paths of a method, without /v3/.
func pathsOf(service, method string) (paths []string) {
	if folder, is := lockPaths[service]; is {
		return []string{folder + strings.ToLower(method)}
	}
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service + "." + method))
	if err != nil {
		return nil
	}
	rule, _ := proto.GetExtension(d.Options(), annotations.E_Http).(*annotations.HttpRule)
	for _, rule := range append([]*annotations.HttpRule{rule}, rule.GetAdditionalBindings()...) {
		if path, has := strings.CutPrefix(rule.GetPost(), "/v3/"); has {
			paths = append(paths, path)
		}
	}
	return paths
}

// route serves a method at its paths, and at those that etcd 3.3 had.
func (g *gateway) route(service, method string, handle func(*exchange) error) {
	for _, path := range pathsOf(service, method) {
		serve := func(w http.ResponseWriter, r *http.Request) { serveCall(w, r, handle) }
		g.HandleFunc("POST /v3/"+path, serve)
		g.HandleFunc("POST /v3beta/"+path, serve)
	}
}

func serveCall(w http.ResponseWriter, r *http.Request, handle func(*exchange) error) {
	ctx, cancel := context.WithCancel(contextOf(r))
	defer cancel()
	call, err := admitrpc.BeginCall(ctx)
	if err != nil {
		writeError(w, err)
		return
	}
	x := &exchange{call: call, w: w, source: admittedBody{request: r, call: call}}
	x.body.R = &x.source
	x.requests = json.NewDecoder(&x.body)
	err = handle(x)
	cancel() // A goroutine that receives may be waiting for memory.
	call.End()
	x.end(err)
}

// contextOf gives a request the headers that it would have with gRPC.
func contextOf(r *http.Request) context.Context {
	md := metadata.Pairs(authorityHeader, r.Host, "authorization", r.Header.Get("Authorization"), "user-agent", r.UserAgent())
	for name, values := range r.Header {
		if name, is := strings.CutPrefix(name, runtime.MetadataHeaderPrefix); is {
			md.Append(name, values...)
		}
	}
	return metadata.NewIncomingContext(context.WithValue(r.Context(), asJSON{}, true), md)
}

// asJSON is a key in the context of each call that has come through the gateway.
type asJSON struct{}

// exchange is a request with its response. As a grpc.ServerStream it has only the methods that the services use.
type exchange struct {
	grpc.ServerStream
	call   *admitrpc.Call
	w      http.ResponseWriter
	begun  bool // a response has been written
	single bool // the client sends one request, for which an empty body may stand

	sending sync.Mutex // guards ended
	ended   bool

	reading  sync.Mutex // guards what follows
	source   admittedBody
	body     io.LimitedReader
	requests *json.Decoder
	drained  bool // the body has been read to its end, or must not be read any more
}

// Context implements grpc.ServerStream.
func (x *exchange) Context() context.Context { return x.call }

// RecvMsg implements grpc.ServerStream.
func (x *exchange) RecvMsg(m any) error {
	x.reading.Lock()
	defer x.reading.Unlock()
	if x.drained {
		return io.EOF
	}
	var text json.RawMessage
	x.body.N = bodyBytesMax
	x.source.beginMessage()
	err := x.requests.Decode(&text)
	x.source.endMessage()
	if err := cmp.Or(x.source.refusal, x.admitParts(text)); err != nil {
		return err
	}
	if err == nil {
		err = fromJSON.Unmarshal(text, m.(proto.Message))
	}
	switch {
	case err != nil && x.body.N == 0:
		return status.Errorf(codes.ResourceExhausted, "the request has more than %d bytes", bodyBytesMax)
	case errors.Is(err, io.EOF):
		if x.drained = true; x.single {
			return nil
		}
		return io.EOF
	case err != nil:
		return status.Error(codes.InvalidArgument, err.Error())
	}
	return nil
}

// admitParts asks again for a message whose parts take more memory than its text.
func (x *exchange) admitParts(text []byte) (err error) {
	switch parts := bytes.Count(text, []byte("{")); { // keys and values are in base64
	case parts*partBytes > partsBytesMax:
		err = status.Errorf(codes.ResourceExhausted, "the request has too many parts: %d", parts)
	case parts*partBytes > max(len(text), admit.Small):
		_, err = x.call.Admit(len(text) + parts*partBytes/admit.RequestCopies)
	}
	return err
}

// receiveOnly reads the request of a call that is no stream. An empty body stands for an empty message.
func (x *exchange) receiveOnly(m any) error {
	x.single = true
	return x.RecvMsg(m)
}

// SendMsg implements grpc.ServerStream.
func (x *exchange) SendMsg(m any) error {
	x.sending.Lock()
	defer x.sending.Unlock()
	if x.ended {
		return io.ErrClosedPipe
	}
	if err := x.write(`{"result":`, m, "}\n"); err != nil {
		return err
	}
	return http.NewResponseController(x.w).Flush()
}

func (x *exchange) write(before string, m any, after string) error {
	text, err := toJSON.Marshal(m.(proto.Message))
	if err != nil {
		return err
	}
	// The client may take any time to read. Meanwhile the text shows in the heap, and needs no promise.
	x.call.ReleaseReply()
	if x.single {
		x.call.Release()
	}
	owner := admit.OwnerOf(x.call)
	owner.AddPending(len(text))
	defer owner.AddPending(-len(text))
	x.begun = true
	x.w.Header().Set("Content-Type", "application/json")
	_, err = (&net.Buffers{[]byte(before), text, []byte(after)}).WriteTo(x.w)
	return err
}

// end tells why a call has failed, and stops goroutines that still read or send.
func (x *exchange) end(err error) {
	if !x.reading.TryLock() {
		_ = http.NewResponseController(x.w).SetReadDeadline(time.Now()) // it fails only if the connection has
		x.reading.Lock()
	}
	x.drained = true
	x.reading.Unlock()
	if !x.sending.TryLock() {
		_ = http.NewResponseController(x.w).SetWriteDeadline(time.Now()) // likewise
		x.sending.Lock()
	}
	x.ended = true
	x.sending.Unlock()
	switch s := status.Convert(err); {
	case err == nil:
	case !x.begun:
		writeError(x.w, err)
	default:
		_ = json.NewEncoder(x.w).Encode(map[string]any{"error": map[string]any{"code": s.Code(), "grpc_code": s.Code(), "message": s.Message()}}) // the client may be gone
	}
}

func writeError(w http.ResponseWriter, err error) {
	writeJSON(w, runtime.HTTPStatusFromCode(status.Code(err)), errorFields(err))
}

// errorFields has the fields of both etcd 3.5 and 3.6.
func errorFields(err error) map[string]any {
	s := status.Convert(err)
	return map[string]any{"code": s.Code(), "error": s.Message(), "message": s.Message()}
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(v) // the client may be gone
}
