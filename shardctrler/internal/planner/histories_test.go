package planner

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// historiesDefault histories take a few seconds, and have every kind of order.
const historiesDefault = 120

var (
	historiesFlag    = flag.Uint64("histories", historiesDefault, "how many histories TestPlansInAnyHistory plays")
	firstHistoryFlag = flag.Uint64("first-history", 0, "the seed of the first of them")
	shortenFlag      = flag.Bool("shorten", false, "whether a single history that fails is shown without its needless events")
)

// After any failures and orders, the cluster comes to rest with its goals reached, or the planner names a true obstacle.
// The log refuses no operation as invalid, and no plan costs a group a good copy. The seeds are fixed.
func TestPlansInAnyHistory(t *testing.T) { playHistories(t, *firstHistoryFlag, *historiesFlag) }

func playHistories(t *testing.T, first, count uint64) {
	applied, hasReplicas, nodesMax := make(map[string]int), make(map[uint64]bool), 0
	for seed := first; seed < first+count; seed++ {
		h := drawHistory(seed)
		w, v := h.play()
		if v == nil {
			for kind, n := range w.applied {
				applied[kind] += n
			}
			hasReplicas[w.init.Replicas], nodesMax = true, max(nodesMax, len(w.allNodes()))
			continue
		}
		if count > 1 {
			t.Errorf("history %d: %s\nFor its events, run the test with -first-history=%[1]d -histories=1 -shorten", seed, v.text)
			continue
		}
		if *shortenFlag {
			w, v = h.shortened(v).play()
		}
		t.Errorf("history %d: %s\n%s", seed, v.text, w.story())
	}
	if count < historiesDefault || t.Failed() {
		return
	}
	if len(hasReplicas) < topology.ReplicasMax || nodesMax < worldNodesMax {
		t.Errorf("the histories have %d numbers of replicas and up to %d nodes, want %d and %d", len(hasReplicas), nodesMax, topology.ReplicasMax, worldNodesMax)
	}
	for _, kind := range orderKinds(t) {
		if applied[kind] == 0 {
			t.Errorf("no history has the order or setting %s: draw it in world_orders_test.go", kind)
		}
	}
}

// history has the seeds of a world and of its events.
type history struct {
	seed   uint64
	events []uint64
}

func drawHistory(seed uint64) history {
	h, rng := history{seed: seed}, rand.New(rand.NewPCG(seed, 3))
	for range 1 + rng.IntN(40) {
		h.events = append(h.events, rng.Uint64())
	}
	return h
}

// violation ends a history. Those with the same format are of the same kind.
type violation struct{ format, text string }

func (h history) play() (w *wideWorld, v *violation) {
	defer func() {
		switch r := recover().(type) {
		case nil:
		case *violation:
			v = r
		default:
			panic(fmt.Sprintf("history %d: %v", h.seed, r))
		}
	}()
	w = drawWorld(func(format string, args ...any) { panic(&violation{format, fmt.Sprintf(format, args...)}) }, h.seed)
	for _, event := range h.events {
		w.drawEvent(event)
	}
	w.finish()
	if err := topology.CheckState(w.state); err != nil {
		w.fail("the state is not valid: %v", err)
	}
	if w.storesInputs {
		const decisionsChecked = 30
		if _, err := CheckExplained(w.state, w.observe(), max(w.state.LastDecision, decisionsChecked)-decisionsChecked); err != nil {
			w.fail("an explanation is wrong: %v", err)
		}
	}
	return w, nil
}

// shortened leaves out the events that this kind of violation does not need.
func (h history) shortened(v *violation) history {
	for i := len(h.events) - 1; i >= 0; i-- {
		shorter := history{h.seed, slices.Delete(slices.Clone(h.events), i, i+1)}
		if _, other := shorter.play(); other != nil && other.format == v.format {
			h = shorter
		}
	}
	return h
}

// story returns the journal, the last events of the cluster, and its nodes and groups.
func (w *wideWorld) story() string {
	if w == nil {
		return "the bring-up"
	}
	lines := slices.Clone(w.journal)
	for _, e := range w.state.Events[max(0, len(w.state.Events)-12):] {
		lines = append(lines, fmt.Sprintf("event %-18s %-9s %s", e.Kind, e.Subject, e.Reason))
	}
	for _, n := range w.state.Nodes {
		lines = append(lines, fmt.Sprintf("node %2d %-8v zone %-3q filled to %.2f", n.ID, n.State, n.Zone, w.fillWith(n.ID, 0)))
	}
	for _, g := range w.state.Groups {
		lines = append(lines, fmt.Sprintf("group %2d %s, led by %d, %d shards, %d MiB", g.ID, topology.MembersText(g.Members), w.leader(g.ID),
			len(w.state.ShardsOf(g.ID)), w.groupBytes()[g.ID]/mb))
	}
	return strings.Join(lines, "\n")
}

// undrawnCommands are the commands that a history need not have.
var undrawnCommands = []string{
	// They wrap other commands, or place nothing.
	"Once", "UserOrder", "Set", "PutUser", "DeleteUsers", "SetEnforced", "MissingRights", "NoteRestore", "RecordClears",
	"NameCertificates", "RecoverUsers", "RememberLocation", "AddFormerUsers", "NoteServed",
	// Nodes report them, not operators.
	"ReportAbsence", "SetSpeed", "ReportPasses", "ReportDispute", "ReportFindings",
	// They follow a loss of data; see TestAConfigGroupThatWentBack.
	"TakeOver", "AdoptGroup", "RemakeShard", "RemakeShards",
}

// orderKinds returns what kindOf can return. It reads the source of package topology, so that it also finds new kinds.
func orderKinds(t *testing.T) (kinds []string) {
	paths, _ := filepath.Glob("../topology/*.go")
	methods := make(map[string][]string)
	for _, path := range topology.Without(paths, func(path string) bool { return strings.HasSuffix(path, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if f, isFunc := n.(*ast.FuncDecl); isFunc && f.Recv != nil {
				methods[f.Name.Name] = append(methods[f.Name.Name], fmt.Sprint(f.Recv.List[0].Type))
			}
			if v, isValue := n.(*ast.ValueSpec); isValue && strings.HasPrefix(v.Names[0].Name, "Setting") {
				name := topology.SettingKeyspaceEvents // It is the only one that is not a literal.
				if literal, isLiteral := v.Values[0].(*ast.BasicLit); isLiteral {
					name = strings.Trim(literal.Value, `"`)
				}
				kinds = append(kinds, name)
			}
			return true
		})
	}
	if len(kinds) == 0 || len(methods["tag"]) == 0 {
		t.Fatal("found no settings or no commands in package topology")
	}
	// Operations have tags too.
	isNoOrder := func(name string) bool {
		return slices.Contains(methods["onGroup"], name) || slices.Contains(undrawnCommands, name)
	}
	return append(kinds, topology.Without(methods["tag"], isNoOrder)...)
}
