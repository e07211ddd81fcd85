package console

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Cluster provides the moves, events and explanations for the page. *shardctrler.Controller implements it.
type Cluster interface {
	ListMoves(context.Context, *flotillav1.ListMovesRequest) (*flotillav1.ListMovesResponse, error)
	ListEvents(context.Context, *flotillav1.ListEventsRequest) (*flotillav1.ListEventsResponse, error)
	Explain(context.Context, *flotillav1.ExplainRequest) (*flotillav1.Explanation, error)
}

// Copies provides the queue of copies. *shardctrler.CopiesServer implements it.
type Copies interface {
	ListCopies(context.Context, *flotillav1.ListCopiesRequest) (*flotillav1.ListCopiesResponse, error)
}

// Observer polls the status of the cluster. *shardctrler.Observer implements it, and documents which parts of a
// status it reuses between calls.
type Observer interface {
	GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error)
}

// Options configures a Console. All fields are required.
type Options struct {
	Cluster Cluster
	Copies  Copies
	// NewObserver is called whenever polling starts, that is, when a page is opened while no other page is open.
	NewObserver func() Observer
	// Map returns the node's latest shard map, or nil if it has none.
	Map func() *shardmap.Map
	// Name and Version describe this node.
	Name    string
	Version string
	// PagesMax limits the open pages, each of which holds a connection.
	PagesMax int
	// MayShowKeyNames reports whether the response to a request may contain key names.
	MayShowKeyNames func(*http.Request) bool
	// Usage samples the keys that the sender of a request may read. hasNames is false if the sender may not see their names.
	Usage func(*http.Request, *flotillav1.GetUsageRequest) (r *flotillav1.UsageReport, hasNames bool, err error)
}

// Console serves the page.
type Console struct {
	options Options
	feed    *feed
	files   http.Handler
}

// New returns a Console, which does nothing while no page is open.
func New(o Options) *Console {
	return &Console{options: o, feed: newFeed(o), files: webFiles()}
}

// Close ends all event streams, and waits until polling has stopped.
func (c *Console) Close() { c.feed.close() }

// AddTo registers all handlers except ServePage.
func (c *Console) AddTo(mux *http.ServeMux) {
	mux.HandleFunc("GET /console/live", c.serveLive)
	mux.HandleFunc("GET /console/why", c.serveExplanation)
	mux.HandleFunc("POST /console/locate", c.serveLocation) // In a URL, the name of a key would end up in the logs of proxies.
	mux.HandleFunc("GET /console/usage", c.serveUsage)
	mux.HandleFunc("GET /console/", c.serveAsset)
}

// contentPolicy forbids inline scripts, and resources from other origins.
const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; font-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

func setSecurityHeaders(w http.ResponseWriter) {
	h := w.Header()
	h.Set("Content-Security-Policy", contentPolicy)
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("X-Content-Type-Options", "nosniff")
}

func (c *Console) serveAsset(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w)
	c.files.ServeHTTP(w, r)
}

// ServePage serves the page, regardless of the request path. Its links are relative, so that a proxy can serve it under a
// prefix.
func (c *Console) ServePage(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w)
	servePage(w, r)
}

const whyTimeout = 5 * time.Second

// serveExplanation explains a shard, group, node or decision.
func (c *Console) serveExplanation(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w)
	request, err := parseWhy(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), whyTimeout)
	defer cancel()
	explanation, err := c.options.Cluster.Explain(ctx, request)
	if err != nil {
		text := status.Convert(err).Message()
		if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
			text = "the reasons are unknown, because the config group does not answer"
		}
		http.Error(w, text, http.StatusServiceUnavailable)
		return
	}
	writeJSON(w, report.ToExplanation(explanation))
}

func writeJSON(w http.ResponseWriter, value any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	// Encode fails only if the client has disconnected.
	json.NewEncoder(w).Encode(value)
}

var errWhy = errors.New("want one of shard=N, group=N, node=N and decision=N")

func parseWhy(r *http.Request) (*flotillav1.ExplainRequest, error) {
	query := r.URL.Query()
	if len(query) != 1 {
		return nil, errWhy
	}
	request := new(flotillav1.ExplainRequest)
	for subjectKind, values := range query {
		id, err := strconv.ParseUint(values[0], 10, 64)
		if err != nil {
			return nil, errWhy
		}
		switch subjectKind {
		case "shard":
			request.What = &flotillav1.ExplainRequest_Shard{Shard: id}
		case "group":
			request.What = &flotillav1.ExplainRequest_Group{Group: id}
		case "node":
			request.What = &flotillav1.ExplainRequest_Node{Node: id}
		case "decision":
			request.What = &flotillav1.ExplainRequest_Decision{Decision: id}
		default:
			return nil, errWhy
		}
	}
	return request, nil
}
