// Package releases builds earlier releases from the repository's history, for tests that run them alongside the
// current build.
//
// Builds are cached by commit in the user's cache directory. A release is built with the environment's flags, so it
// shares compiled dependencies with the current build.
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
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/overlay"
)

// Release is one released version.
type Release struct {
	Version string
	Commit  string
	// Level is the highest feature level that the release supports.
	Level uint32
}

// All lists every release, oldest first. Adding a row makes all upgrade tests cover that release.
var All = []Release{
	{Version: "0.1.0", Commit: "334dac6d271754322139b44aff6889f52289d7d5", Level: 1},
	{Version: "0.2.0", Commit: "2c6c574ac6a362dbb2cb3f9fa5997820bb9f22c4", Level: 2},
	{Version: "0.3.0", Commit: "2c6f3b1587eca83813e3bca4dfd9417aa88be745", Level: 3},
	{Version: "0.4.0", Commit: "fb908509724f78c2769f2b707d6975a5e99251ce", Level: 4},
	{Version: "0.5.0", Commit: "c5a0719689b5274c04c139f440fe427b66b52695", Level: 5},
	{Version: "0.6.0", Commit: "0c635c18b7c25de3eb3348dd4cde1fdd9114eac8", Level: 6},
	{Version: "0.7.0", Commit: "847bfaf68aef52df98f0ca82202d7e794e83e162", Level: 7},
	{Version: "0.8.0", Commit: "81929e144deafb9fea6c94bc36e822552f64295a", Level: 8},
}

// Latest returns the last release.
func Latest() Release { return All[len(All)-1] }

// Named returns the release with a version. It panics if there is none.
func Named(version string) Release {
	return All[slices.IndexFunc(All, func(r Release) bool { return r.Version == version })]
}

// buildMu prevents concurrent tests from building the same release twice.
var buildMu sync.Mutex

// Binary returns the path of the release's flotilla binary, built with the given tags. It skips the test if the
// release's source is not available.
func (r Release) Binary(t testing.TB, tags ...string) string {
	t.Helper()
	buildMu.Lock()
	defer buildMu.Unlock()
	path := filepath.Join(r.Source(t), "bin", strings.Join(append([]string{"flotilla"}, tags...), "-"))
	if _, err := os.Stat(path); err == nil {
		return path
	}
	// Another process may be building the same binary, so build to a temporary name and rename.
	tempPath := fmt.Sprintf("%s.%d", path, os.Getpid())
	compile(t, r.Source(t), "-tags="+strings.Join(tags, ","), "-o", tempPath, "./cmd/flotilla")
	if err := os.Rename(tempPath, path); err != nil {
		t.Fatal(err)
	}
	return path
}

// BuildProgram builds the main package in dir as if it were part of the release, so that it uses the release's client.
// currentPackages lists packages to take from the current tree instead, as directories relative to the repository's
// root.
func (r Release) BuildProgram(t testing.TB, dir string, currentPackages ...string) string {
	t.Helper()
	source, root := r.Source(t), Root(t)
	const programDir = "tests/program"
	texts := make(map[string]string)
	addSources(t, dir, filepath.Join(source, programDir), texts)
	for _, name := range currentPackages {
		// Blank out the release's files, because the current tree may no longer have some of them.
		for _, old := range goFiles(t, filepath.Join(source, name)) {
			texts[old] = "package " + filepath.Base(name) + "\n"
		}
		addSources(t, filepath.Join(root, name), filepath.Join(source, name), texts)
	}
	tempDir := t.TempDir()
	overlayPath, err := overlay.Write(tempDir, texts)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(tempDir, filepath.Base(dir)+"-"+r.Version)
	compile(t, source, "-overlay", overlayPath, "-o", path, "./"+programDir)
	return path
}

// Root returns the root of the repository. It also works for tests in a separate module.
func Root(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	for err == nil {
		if _, statErr := os.Stat(filepath.Join(dir, "cmd", "flotilla")); statErr == nil {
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
	// Without -pgo, go build would use the release's own profile, and recompile all dependencies for it.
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

// addSources adds the non-test Go files in sourceDir to texts, with paths as if they were in targetDir.
func addSources(t testing.TB, sourceDir, targetDir string, texts map[string]string) {
	t.Helper()
	for _, name := range goFiles(t, sourceDir) {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		texts[filepath.Join(targetDir, filepath.Base(name))] = string(text)
	}
}

func goFiles(t testing.TB, dir string) (names []string) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range paths {
		if !strings.HasSuffix(name, "_test.go") {
			names = append(names, name)
		}
	}
	return names
}

// Source returns the directory with the release's source, which must not be modified. It skips the test if the source
// is not available.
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
	tempDir, err := os.MkdirTemp(filepath.Dir(dir), r.Commit+".")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(tempDir)
	if err := errors.Join(extract(archive, tempDir), os.Mkdir(filepath.Join(tempDir, "bin"), 0o755)); err != nil {
		t.Fatal(err)
	}
	// If another test has created the directory first, keep that one.
	if err := os.Rename(tempDir, dir); err != nil && !errors.Is(err, fs.ErrExist) {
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
	var stderr bytes.Buffer
	command.Stderr = &stderr
	archive, err := command.Output()
	if err != nil {
		t.Skipf("SKIPPED: release %s is built from git history, and commit %s is not in it (a shallow clone, or a tree without git): %s",
			r.Version, r.Commit, strings.TrimSpace(stderr.String()))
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
