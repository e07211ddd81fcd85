package tiers

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
)

// steadyPath lists the tests of whole nodes that make test and the gate may run. It is relative to the repository's root.
const steadyPath = "tests/steady.txt"

// nodeStarters lists the functions by which a test starts whole nodes without the binary. A test that runs "flotilla dev"
// in its own process is known by its ports.
var nodeStarters = []string{"node.Start", "flotillatest.Start", "rsm.Open", "porttest.ReserveDevBlock",
	"nodetest.Virtual", "nodetest.NewSeparateCluster", "nodetest.OnLoopback", "client_test.startNodes"}

// markWholeNodes finds out which of the package's tests start whole nodes.
func (p *pkg) markWholeNodes(tests []*test) {
	users := p.usersOf(nodeStarters...)
	for _, t := range tests {
		// An example has no testing.T, so TestMain starts its nodes.
		usesNodesOfMain := strings.HasPrefix(t.name, "Example") && users[p.testMain]
		needsBinary := !t.isBuiltBy(Run{}) && t.isBuiltBy(Run{Tags: []string{"process"}})
		t.hasWholeNodes = users[t.declaration] || usesNodesOfMain || needsBinary
	}
}

// markSteady marks the tests that steady.txt lists, and returns a sentence for each line that has no effect.
func markSteady(root fs.FS, tests []*test) (problems []string, err error) {
	text, err := fs.ReadFile(root, steadyPath)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) == 0 || line[0] == '#' {
			continue
		}
		i := slices.IndexFunc(tests, func(t *test) bool { return t.hasWholeNodes && slices.Equal(fields, []string{t.pkg.dir, t.name}) })
		if i < 0 {
			problems = append(problems, fmt.Sprintf("%s lists %s, but there is no such test of whole nodes", steadyPath, strings.Join(fields, " ")))
			continue
		}
		tests[i].isSteady = true
	}
	return problems, nil
}

// refuses reports whether the row must leave a test to make ci. The gate runs a test of whole nodes only if it is steady.
// With the race detector such a test is also slow, so the row must name it.
func (r Run) refuses(t *test) bool {
	if !r.isPartOfGate() || !t.hasWholeNodes {
		return false
	}
	return !t.isSteady || (r.IsRace() && r.run == nil)
}

// Steady returns the rows of make test and of the gate, with only their tests of whole nodes. If there are names, it
// returns only these tests.
func (p *Plan) Steady(names ...string) ([]Job, error) {
	jobs := p.narrow(func(job Job, t *test) bool {
		return job.isPartOfGate() && t.isSteady && (len(names) == 0 || slices.Contains(names, t.name))
	})
	for _, name := range names {
		if !slices.ContainsFunc(jobs, func(job Job) bool { return slices.Contains(job.Tests(), name) }) {
			return nil, fmt.Errorf("the gate has no test of whole nodes named %s: add it to %s first", name, steadyPath)
		}
	}
	return jobs, nil
}
