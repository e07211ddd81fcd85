package tiers

import (
	"maps"
	"path"
	"slices"
	"strings"
)

// Change says which tests a change of the source concerns. Each job has the tests of one row in one package.
type Change struct {
	// Edited has the tests that are new, or whose own text has changed. A test that has only moved to another file of
	// its package is unchanged.
	Edited []Job
	// Affected has the other tests that use a changed declaration of their package's test files. All tests use TestMain.
	Affected []Job
	// Race runs the race detector on the changed packages: on their tests of make test and the gate, and on the edited
	// ones. It leaves out tests with a build tag, which are slow or run the product in other processes.
	Race []Job
}

// Change compares the source with an earlier state. The keys of before are the Go files that were changed, added or
// deleted, and its values are their earlier texts.
func (p *Plan) Change(before map[string][]byte) Change {
	edited, affected, changed := make(map[*declaration]bool), make(map[*declaration]bool), make(map[*pkg]bool)
	for file := range before {
		if i := slices.IndexFunc(p.tests, func(t *test) bool { return t.pkg.dir == path.Dir(file) }); i >= 0 {
			changed[p.tests[i].pkg] = true
		}
	}
	for pkg := range changed {
		for _, d := range pkg.editedSince(before) {
			edited[d] = true
			maps.Copy(affected, pkg.usersOf(d.names...))
		}
	}
	var c Change
	c.Edited = p.narrow(func(job Job, t *test) bool { return job.takesTests() && edited[t.declaration] })
	c.Affected = p.narrow(func(job Job, t *test) bool {
		return job.takesTests() && (affected[t.declaration] || affected[t.pkg.testMain]) && !edited[t.declaration]
	})
	race := Job{Run: Run{Name: "race", Kind: Repeat, Args: []string{"-race"}}}
	for _, job := range p.Jobs {
		for _, t := range job.tests {
			isWanted := changed[t.pkg] && (job.isPartOfGate() || edited[t.declaration])
			if isWanted && job.takesTests() && race.accepts(t) {
				race.tests = append(race.tests, t)
			}
		}
	}
	c.Race = race.byPackage(race.tests)
	return c
}

// editedSince returns the declarations of test files whose text the package did not have before.
func (p *pkg) editedSince(before map[string][]byte) (edited []*declaration) {
	oldTexts := make(map[string]bool)
	for file, text := range before {
		if path.Dir(file) != p.dir || !strings.HasSuffix(file, "_test.go") {
			continue
		}
		// If the file did not exist or had a syntax error, all its declarations are new.
		_, old, _ := parseDeclarations(file, text)
		for _, d := range old {
			oldTexts[d.text] = true
		}
		edited = append(edited, p.declarations[file]...)
	}
	return slices.DeleteFunc(edited, func(d *declaration) bool { return oldTexts[d.text] })
}
