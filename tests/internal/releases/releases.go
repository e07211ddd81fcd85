// Package releases builds earlier releases from the history of the repository, for tests that run
// them beside the present build.
//
// What it has built is kept in the user's cache directory, by commit. A release is built with the
// flags of the environment, so it shares compiled dependencies with the present build.
package releases

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/overlay"
)

// Release is one released version.
type Release struct {
	Version string
	Commit  string
	Level   uint32 // the highest feature level that it supports
}

// All has every release, the oldest first. A new release is one more row here, and all tests of
// upgrades run for it as well.
var All = []Release{
	{Version: "0.1.0", Commit: "334dac6d271754322139b44aff6889f52289d7d5", Level: 1},
	{Version: "0.2.0", Commit: "2c6c574ac6a362dbb2cb3f9fa5997820bb9f22c4", Level: 2},
	{Version: "0.3.0", Commit: "2c6f3b1587eca83813e3bca4dfd9417aa88be745", Level: 3},
	{Version: "0.4.0", Commit: "fb908509724f78c2769f2b707d6975a5e99251ce", Level: 4},
}

// building lets tests that run at the same time build a release once.
var building sync.Mutex

// Binary returns the path of the release's flotilla. It skips the test if the release cannot be
// had from here. tags are build tags.
func (r Release) Binary(t testing.TB, tags ...string) string {
	t.Helper()
	building.Lock()
	defer building.Unlock()
	path := filepath.Join(r.Source(t), "bin", strings.Join(append([]string{"flotilla"}, tags...), "-"))
	if _, err := os.Stat(path); err == nil {
		return path
	}
	// Another process may build it at the same time. Each renames a complete binary.
	fresh := fmt.Sprintf("%s.%d", path, os.Getpid())
	compile(t, r.Source(t), "-tags="+strings.Join(tags, ","), "-o", fresh, "./cmd/flotilla")
	if err := os.Rename(fresh, path); err != nil {
		t.Fatal(err)
	}
	return path
}

// Program builds the main package in dir as if it were a part of the release, so that it uses the
// release's client. The packages in with, directories below the root of the repository, are taken
// from the present tree.
func (r Release) Program(t testing.TB, dir string, with ...string) string {
	t.Helper()
	source, root := r.Source(t), Root(t)
	const place = "tests/program"
	texts := make(map[string]string)
	read(t, dir, filepath.Join(source, place), texts)
	for _, name := range with {
		// A file that the present tree does not have any more must not be compiled either.
		for _, old := range goFiles(t, filepath.Join(source, name)) {
			texts[old] = "package " + filepath.Base(name) + "\n"
		}
		read(t, filepath.Join(root, name), filepath.Join(source, name), texts)
	}
	temporary := t.TempDir()
	replaced, err := overlay.Write(temporary, texts)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(temporary, filepath.Base(dir)+"-"+r.Version)
	compile(t, source, "-overlay", replaced, "-o", path, "./"+place)
	return path
}

// Root returns the root of the repository, also to tests that have a module of their own.
func Root(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	for err == nil {
		if _, missing := os.Stat(filepath.Join(dir, "cmd", "flotilla")); missing == nil {
			return dir
		}
		if dir == filepath.Dir(dir) {
			err = errors.New("no cmd/flotilla above the working directory")
		}
		dir = filepath.Dir(dir)
	}
	t.Fatal(err)
	return ""
}

func compile(t testing.TB, dir string, args ...string) {
	t.Helper()
	// Without -pgo, go build would use the release's own profile, and compile all dependencies anew for it.
	flags, err := exec.Command("go", "env", "GOFLAGS").Output()
	if err != nil {
		t.Fatalf("go env GOFLAGS: %v", err)
	}
	if !bytes.Contains(flags, []byte("-pgo=")) {
		args = append([]string{"-pgo=off"}, args...)
	}
	command := exec.Command("go", append([]string{"build"}, args...)...)
	command.Dir = dir
	command.Env = append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off", "PWD="+dir)
	if out, err := command.CombinedOutput(); err != nil {
		t.Fatalf("go build %s in %s: %v\n%s", strings.Join(args, " "), dir, err, out)
	}
}

// read adds the Go files of a directory, without its tests, as if they were in the directory to.
func read(t testing.TB, from, to string, texts map[string]string) {
	t.Helper()
	for _, name := range goFiles(t, from) {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		texts[filepath.Join(to, filepath.Base(name))] = string(text)
	}
}

func goFiles(t testing.TB, dir string) (names []string) {
	t.Helper()
	all, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range all {
		if !strings.HasSuffix(name, "_test.go") {
			names = append(names, name)
		}
	}
	return names
}

// Source returns the directory with the release's source, which must not be changed. It skips the test
// if the release cannot be had from here.
func (r Release) Source(t testing.TB) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil { // no home directory
		cache = os.TempDir()
	}
	dir := filepath.Join(cache, "flotilla-releases", r.Commit)
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	archive := r.archive(t)
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	fresh, err := os.MkdirTemp(filepath.Dir(dir), r.Commit+".")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(fresh)
	if err := errors.Join(extract(archive, fresh), os.Mkdir(filepath.Join(fresh, "bin"), 0o755)); err != nil {
		t.Fatal(err)
	}
	// Another test may have been faster, and then its directory stays.
	if err := os.Rename(fresh, dir); err != nil && !errors.Is(err, fs.ErrExist) {
		t.Fatal(err)
	}
	return dir
}

// archive returns the release's tree as a tar file. It skips the test without a complete git history.
func (r Release) archive(t testing.TB) []byte {
	t.Helper()
	if _, err := exec.LookPath("git"); err != nil {
		t.Skipf("SKIPPED: release %s is built from git history, and git is not installed", r.Version)
	}
	command := exec.Command("git", "archive", "--format=tar", r.Commit)
	command.Dir = Root(t)
	var errs bytes.Buffer
	command.Stderr = &errs
	archive, err := command.Output()
	if err != nil {
		t.Skipf("SKIPPED: release %s is built from git history, and commit %s is not in it (a shallow clone, or a tree without git): %s",
			r.Version, r.Commit, strings.TrimSpace(errs.String()))
	}
	return archive
}

func extract(archive []byte, dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for files := tar.NewReader(bytes.NewReader(archive)); ; {
		header, err := files.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		switch header.Typeflag {
		case tar.TypeDir:
			err = root.MkdirAll(strings.TrimSuffix(header.Name, "/"), 0o755)
		case tar.TypeReg:
			err = write(root, header.Name, files)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", header.Name, err)
		}
	}
}

func write(root *os.Root, name string, content io.Reader) error {
	file, err := root.OpenFile(name, os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = io.Copy(file, content)
	return errors.Join(err, file.Close())
}
