//go:build browser

// Package browser tests the cluster's web page in Chromium, mostly with a feed that the tests control. The tests check
// the text that an operator would read. With -screenshots DIR, they save screenshots of the main states.
package browser

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/console"
)

// policy is the Content-Security-Policy header of the page.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; font-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

const webDir = "../../internal/ops/console/web"

// site serves the page as a node does, with a state that the test sets.
type site struct {
	t      *testing.T
	addr   string
	server *http.Server

	mu sync.Mutex
	// state is a console.State, decoded from JSON into maps.
	state any
	// changed is closed and replaced whenever the state changes.
	changed chan struct{}
	streams int
}

func newSite(t *testing.T, state *console.State) *site {
	s := &site{t: t, addr: "127.0.0.1:0", state: toJSONValue(t, state), changed: make(chan struct{})}
	s.start()
	t.Cleanup(s.stop)
	return s
}

// start starts the server. After a stop, it listens at the same address again.
func (s *site) start() {
	listener, err := net.Listen("tcp", s.addr)
	if err != nil {
		s.t.Fatal(err)
	}
	s.addr = listener.Addr().String()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { http.ServeFile(w, r, webDir+"/index.html") })
	mux.Handle("GET /console/", http.StripPrefix("/console/", http.FileServer(http.Dir(webDir))))
	mux.HandleFunc("GET /console/live", s.serveLive)
	mux.HandleFunc("GET /console/why", serveWhy)
	s.server = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", policy)
		w.Header().Set("X-Content-Type-Options", "nosniff")
		mux.ServeHTTP(w, r)
	})}
	go s.server.Serve(listener)
}

func (s *site) stop() { s.server.Close() }

// set changes the cluster's state. Open pages receive a patch.
func (s *site) set(state *console.State) {
	next := toJSONValue(s.t, state)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = next
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *site) current() (state any, changed chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state, s.changed
}

// addStreams adds n to the number of open event streams, and returns the new number.
func (s *site) addStreams(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams += n
	return s.streams
}

// serveLive streams the whole state, and then a patch for each change.
func (s *site) serveLive(w http.ResponseWriter, r *http.Request) {
	s.addStreams(1)
	defer s.addStreams(-1)
	w.Header().Set("Content-Type", "text/event-stream")
	state, changed := s.current()
	send(w, "state", state)
	for {
		select {
		case <-r.Context().Done():
			return
		case <-changed:
		case <-time.After(time.Second):
			send(w, "change", struct{}{})
		}
		var next any
		next, changed = s.current()
		if patch, differs := diff(state, next); differs {
			send(w, "change", patch)
		}
		state = next
	}
}

func send(w http.ResponseWriter, event string, value any) {
	data, _ := json.Marshal(value) // cannot fail, because value was decoded from JSON
	fmt.Fprintf(w, "event: %s\ndata: %s\n\n", event, data)
	w.(http.Flusher).Flush()
}

// diff returns the merge patch that turns the value old into the value next.
func diff(old, next any) (patch any, differs bool) {
	before, oldIsMap := old.(map[string]any)
	after, nextIsMap := next.(map[string]any)
	if !oldIsMap || !nextIsMap {
		return next, !reflect.DeepEqual(old, next)
	}
	changes := make(map[string]any)
	for key, value := range after {
		if change, differs := diff(before[key], value); differs {
			changes[key] = change
		}
	}
	for key := range before {
		if _, ok := after[key]; !ok {
			changes[key] = nil
		}
	}
	return changes, len(changes) > 0
}

func toJSONValue(t *testing.T, state *console.State) any {
	data, err := json.Marshal(state)
	if err != nil {
		t.Fatal(err)
	}
	var value any
	if err := json.Unmarshal(data, &value); err != nil {
		t.Fatal(err)
	}
	return value
}

// serveWhy responds as "flotilla explain -o json" does.
func serveWhy(w http.ResponseWriter, r *http.Request) {
	if r.URL.RawQuery == "shard=9" {
		http.Error(w, "the config group has no leader", http.StatusServiceUnavailable)
		return
	}
	fmt.Fprint(w, `{"subject": "shard 7", "facts": [
		"it is in group 3 (generation 4)",
		"it has been assigned to group 3 since config 9 (2026-12-21T14:02:11Z): group 2 had 2.4 times the load of group 3",
		"its load is 9200; the 65 shards of group 3 have 31000 together (1 is one operation or 4 KiB a second)"],
		"candidates": [
			{"id": 2, "name": "", "chosen": false, "for": [], "against": ["with this shard its load would be 52000; group 3 has 31000"]},
			{"id": 3, "name": "", "chosen": true, "for": ["it had the lowest load when config 9 balanced the loads"], "against": []},
			{"id": 4, "name": "", "chosen": false, "for": ["it has 63 shards, and its share would be 64"], "against": ["with this shard its load would be 43000; group 3 has 31000"]}],
		"events": [{"id": 41, "time": "2026-12-21T14:02:11Z", "kind": "move", "subject": "shard 7", "reason": "group 2 had 2.4 times the load of group 3", "operation": 12, "decision": 12}],
		"parts": []}`)
}
