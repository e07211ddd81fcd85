package console

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Cluster is what the page asks. A *shardctrler.Controller answers.
type Cluster interface {
	ListMoves(context.Context, *flotillav1.ListMovesRequest) (*flotillav1.ListMovesResponse, error)
	ListEvents(context.Context, *flotillav1.ListEventsRequest) (*flotillav1.ListEventsResponse, error)
	Explain(context.Context, *flotillav1.ExplainRequest) (*flotillav1.Explanation, error)
}

// Observer follows the status of the cluster. A *shardctrler.Observer does; its comments say what stays the same
// between two calls.
type Observer interface {
	GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error)
}

// Options of a Console. All are required.
type Options struct {
	Cluster Cluster
	Observe func() Observer      // called when the first page is opened
	Map     func() *shardmap.Map // the latest shard map that the node knows; nil: none
	Name    string               // of the node
	Version string               // likewise
	// PagesMax is how many pages may be open. Each has a connection.
	PagesMax int
	// KeyNames reports whether an answer to a request may contain names of keys.
	KeyNames func(*http.Request) bool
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

// Close ends all streams, and waits for what they have started.
func (c *Console) Close() { c.feed.close() }

// AddTo registers the resources, except for the page itself.
func (c *Console) AddTo(mux *http.ServeMux) {
	mux.HandleFunc("GET /console/live", c.live)
	mux.HandleFunc("GET /console/why", c.why)
	mux.HandleFunc("GET /console/", c.file)
}

// contentPolicy allows a page only what comes from the node itself, and no script in the page's text.
const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; font-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

func protect(w http.ResponseWriter) {
	h := w.Header()
	h.Set("Content-Security-Policy", contentPolicy)
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("X-Content-Type-Options", "nosniff")
}

func (c *Console) file(w http.ResponseWriter, r *http.Request) {
	protect(w)
	c.files.ServeHTTP(w, r)
}

// Page writes the page, whatever the path of the request is. Its links are relative, so that a proxy can serve it
// below a path.
func (c *Console) Page(w http.ResponseWriter, r *http.Request) {
	protect(w)
	servePage(w, r)
}

const whyTimeout = 5 * time.Second

// why explains a shard, group, node or decision.
func (c *Console) why(w http.ResponseWriter, r *http.Request) {
	protect(w)
	question, err := parseWhy(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), whyTimeout)
	defer cancel()
	x, err := c.options.Cluster.Explain(ctx, question)
	if err != nil {
		http.Error(w, status.Convert(err).Message(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	json.NewEncoder(w).Encode(report.ToExplanation(x)) // it fails only if the client is gone
}

var errWhy = errors.New("want one of shard=N, group=N, node=N and decision=N")

func parseWhy(r *http.Request) (*flotillav1.ExplainRequest, error) {
	query := r.URL.Query()
	if len(query) != 1 {
		return nil, errWhy
	}
	question := new(flotillav1.ExplainRequest)
	for what, values := range query {
		id, err := strconv.ParseUint(values[0], 10, 64)
		if err != nil {
			return nil, errWhy
		}
		switch what {
		case "shard":
			question.What = &flotillav1.ExplainRequest_Shard{Shard: id}
		case "group":
			question.What = &flotillav1.ExplainRequest_Group{Group: id}
		case "node":
			question.What = &flotillav1.ExplainRequest_Node{Node: id}
		case "decision":
			question.What = &flotillav1.ExplainRequest_Decision{Decision: id}
		default:
			return nil, errWhy
		}
	}
	return question, nil
}
