package etcdport

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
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

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
)

// gateway serves gRPC services as JSON, at the paths given in their protobuf annotations. We do not use etcd's own
// gateway, because it forwards calls over a second connection, which loses the client's host name and certificate.
type gateway struct {
	*http.ServeMux
	s *Server
}

// Limits of a request. A JSON body is larger than the gRPC message, because keys and values are in base64.
const (
	bodyBytesMax = 2 * messageBytesMax
	// bodyTimeout limits the time to read the body of a unary call.
	bodyTimeout = 30 * time.Second
)

var (
	toJSON   = protojson.MarshalOptions{UseProtoNames: true}
	fromJSON = protojson.UnmarshalOptions{DiscardUnknown: true}
)

// versionJSON has etcd's order of fields, because scripts cut the version out by its position.
const versionJSON = `{"etcdserver":"` + serverVersion + `","etcdcluster":"` + clusterVersion + `","storage":"` + clusterVersion + `"}`

func newGateway(s *Server) *gateway {
	g := &gateway{http.NewServeMux(), s}
	g.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, json.RawMessage(versionJSON))
	})
	g.HandleFunc("GET /health", g.health)
	probes := map[string]func() bool{"/livez": func() bool { return true }, "/readyz": s.options.Ready}
	for path, isHealthy := range probes {
		g.HandleFunc("GET "+path, probe(isHealthy))
		g.HandleFunc("GET "+path+"/{check}", probe(isHealthy))
	}
	return g
}

// probe returns the handler for a liveness or readiness check. It reveals nothing about any etcd, so it needs no
// rights.
func probe(isHealthy func() bool) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if !isHealthy() {
			http.Error(w, "the node is not ready", http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = io.WriteString(w, "ok\n") // The client may have disconnected.
	}
}

// ServeHTTP implements http.Handler. It refuses browsers, because any web page could otherwise send requests with the
// browser's client certificate.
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
			x.source.deadlineSetter = http.NewResponseController(x.w)
			x.source.startTimeout()
			a, err := m.Handler(service, x.call, x.receiveSingle, g.s.observeCall)
			if err != nil {
				return err
			}
			return x.write("", a, "")
		})
	}
	for _, m := range d.Streams {
		info := &grpc.StreamServerInfo{FullMethod: "/" + d.ServiceName + "/" + m.StreamName}
		g.route(d.ServiceName, m.StreamName, func(x *exchange) error {
			x.expectsOneMessage = !m.ClientStreams
			x.isStream = true
			if err := http.NewResponseController(x.w).EnableFullDuplex(); err != nil {
				return err
			}
			return g.s.observeStream(service, x, info, m.Handler)
		})
	}
}

// pathsOf returns the paths of a method, without /v3/.
func pathsOf(service, method string) (paths []string) {
	if pathPrefix, ok := lockPaths[service]; ok {
		return []string{pathPrefix + strings.ToLower(method)}
	}
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service + "." + method))
	if err != nil {
		return nil
	}
	rule, _ := proto.GetExtension(d.Options(), annotations.E_Http).(*annotations.HttpRule)
	for _, rule := range append([]*annotations.HttpRule{rule}, rule.GetAdditionalBindings()...) {
		if path, ok := strings.CutPrefix(rule.GetPost(), "/v3/"); ok {
			paths = append(paths, path)
		}
	}
	return paths
}

// route registers a method under /v3, and under the prefix /v3beta that etcd 3.3 used.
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
	// Wake the receiving goroutine, which may be waiting for memory.
	cancel()
	call.End()
	x.end(err)
}

// contextOf returns a context with the metadata that the request would have as a gRPC call.
func contextOf(r *http.Request) context.Context {
	md := metadata.Pairs(authorityHeader, r.Host, "authorization", r.Header.Get("Authorization"), "user-agent", r.UserAgent())
	for name, values := range r.Header {
		if name, ok := strings.CutPrefix(name, runtime.MetadataHeaderPrefix); ok {
			md.Append(name, values...)
		}
	}
	return metadata.NewIncomingContext(context.WithValue(r.Context(), viaGateway{}, true), md)
}

// viaGateway is a key in the context of each call that has come through the gateway.
type viaGateway struct{}

// exchange is an HTTP request and its response. It implements only those methods of grpc.ServerStream that the services
// use.
type exchange struct {
	grpc.ServerStream
	call     *admitrpc.Call
	w        http.ResponseWriter
	isStream bool
	// responseStarted is true once part of the response has been written.
	responseStarted bool
	// expectsOneMessage is true if the client sends exactly one message. An empty body then means an empty message.
	expectsOneMessage bool

	// sendMu guards ended.
	sendMu sync.Mutex
	ended  bool

	// readMu guards the fields below.
	readMu   sync.Mutex
	source   admittedBody
	body     io.LimitedReader
	requests *json.Decoder
	// drained is true if the body has been read to its end, or must no longer be read.
	drained bool
}

// Context implements grpc.ServerStream.
func (x *exchange) Context() context.Context { return x.call }

// RecvMsg implements grpc.ServerStream.
func (x *exchange) RecvMsg(m any) error {
	x.readMu.Lock()
	defer x.readMu.Unlock()
	if x.drained {
		return io.EOF
	}
	var text json.RawMessage
	x.body.N = bodyBytesMax
	x.source.beginMessage()
	err := x.requests.Decode(&text)
	x.source.endMessage(err == nil)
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
		x.drained = true
		if x.expectsOneMessage {
			return nil
		}
		return io.EOF
	case err != nil:
		return status.Error(codes.InvalidArgument, err.Error())
	}
	return nil
}

// admitParts requests more memory if the decoded submessages will take more than the JSON text.
func (x *exchange) admitParts(text []byte) (err error) {
	// Each brace starts a submessage. Keys and values are in base64, so they contain none.
	switch submessages := bytes.Count(text, []byte("{")); {
	case submessages*partBytes > partsBytesMax:
		err = status.Errorf(codes.ResourceExhausted, "the request has too many parts: %d", submessages)
	case submessages*partBytes > max(len(text), admit.AllowanceMax):
		_, err = x.call.Admit(len(text) + submessages*partBytes/admit.RequestCopies)
	}
	return err
}

// receiveSingle reads the request of a unary call. An empty body means an empty message.
func (x *exchange) receiveSingle(m any) error {
	x.expectsOneMessage = true
	return x.RecvMsg(m)
}

// SendMsg implements grpc.ServerStream.
func (x *exchange) SendMsg(m any) error {
	x.sendMu.Lock()
	defer x.sendMu.Unlock()
	if x.ended {
		return io.ErrClosedPipe
	}
	if err := x.write(`{"result":`, m, "}\n"); err != nil {
		return err
	}
	return http.NewResponseController(x.w).Flush()
}

// write sends a message with a single Write, which net/http turns into a single chunk. Clients such as etcd3gw parse
// each chunk of a stream as one message.
func (x *exchange) write(prefix string, m any, suffix string) error {
	text, err := toJSON.Marshal(m.(proto.Message))
	if err != nil {
		return err
	}
	text = append(slices.Insert(text, 0, []byte(prefix)...), suffix...)
	// Release the call's memory now, because the client may read slowly. The gate still sees the encoded text,
	// because it measures the heap.
	x.call.ReleaseReply()
	if x.expectsOneMessage {
		x.call.Release()
	}
	owner := admit.OwnerOf(x.call)
	owner.AddPending(len(text))
	defer owner.AddPending(-len(text))
	x.startResponse()
	x.w.Header().Set("Content-Type", "application/json")
	_, err = x.w.Write(text)
	return err
}

// startResponse must precede each write. A stream may end with part of its body unread, which would break the next
// request on the connection. So the connection is reused only if the body has been read, as that of a single keep-alive.
func (x *exchange) startResponse() {
	if x.isStream && !x.responseStarted && !x.source.isComplete.Load() {
		x.w.Header().Set("Connection", "close")
	}
	x.responseStarted = true
}

// end stops any goroutines that are still reading or sending. It then sends err to the client, if it is not nil.
func (x *exchange) end(err error) {
	if !x.readMu.TryLock() {
		if !x.source.isComplete.Load() {
			// Interrupt the blocked read. This fails only if the connection is broken.
			_ = http.NewResponseController(x.w).SetReadDeadline(time.Now())
		}
		x.readMu.Lock()
	}
	x.drained = true
	x.readMu.Unlock()
	if !x.sendMu.TryLock() {
		// Interrupt the blocked write.
		_ = http.NewResponseController(x.w).SetWriteDeadline(time.Now())
		x.sendMu.Lock()
	}
	x.ended = true
	x.sendMu.Unlock()
	isFirstResponse := !x.responseStarted
	if isFirstResponse && x.isStream {
		// The read above may have been interrupted just as the body became complete.
		x.w.Header().Set("Connection", "close")
	}
	switch {
	case err == nil:
	case isFirstResponse:
		writeError(x.w, err)
	default:
		// The error is ignored, because the client may have disconnected.
		_ = json.NewEncoder(x.w).Encode(map[string]any{"error": streamErrorFields(err)})
	}
}

// streamErrorFields returns the JSON form of an error that ends a stream, with the fields of both etcd 3.5 and 3.6.
func streamErrorFields(err error) map[string]any {
	s := status.Convert(err)
	httpCode := runtime.HTTPStatusFromCode(s.Code())
	return map[string]any{"code": s.Code(), "grpc_code": s.Code(), "message": s.Message(),
		"http_code": httpCode, "http_status": http.StatusText(httpCode)}
}

func writeError(w http.ResponseWriter, err error) {
	writeJSON(w, runtime.HTTPStatusFromCode(status.Code(err)), errorFields(err))
}

// errorFields returns the JSON form of an error, with the fields of both etcd 3.5 and 3.6.
func errorFields(err error) map[string]any {
	s := status.Convert(err)
	return map[string]any{"code": s.Code(), "error": s.Message(), "message": s.Message()}
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	text, _ := json.Marshal(v) // Marshaling strings and numbers cannot fail.
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_, _ = w.Write(text) // The client may have disconnected.
}
