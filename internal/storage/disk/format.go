package disk

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// FormatError means that a newer version of the program has written the data. The data is intact:
// that version and all later ones can read it.
type FormatError struct {
	Dir string
	// Part names the part that is newer. Empty means the format of the directory.
	Part string
	// FoundVersion is the version of the data, and HighestVersion is the latest version that this program
	// reads. If FoundVersion is 0, Part is the whole explanation.
	FoundVersion, HighestVersion int
	// Release is the first release that reads the data, or empty if that is unknown.
	Release string
}

func (e *FormatError) Error() string {
	detail := fmt.Sprintf("%s %d, this version supports up to %d", cmp.Or(e.Part, "format"), e.FoundVersion, e.HighestVersion)
	if e.FoundVersion == 0 {
		detail = e.Part
	}
	advice := "the newer version again"
	if e.Release != "" {
		advice = "release " + e.Release + " or a later one"
	}
	return fmt.Sprintf("%s was written by a newer version of flotilla (%s). The data is intact: start %s", e.Dir, detail, advice)
}

// formatBytesMax limits how much of a FORMAT file is read.
const formatBytesMax = 128

// readFormat returns the feature level in a FORMAT file.
func readFormat(fs vfs.FS, dir, kind string) (level uint32, err error) {
	name := fs.PathJoin(dir, formatFile)
	text, err := readSmall(fs, name)
	if err != nil {
		return 0, fmt.Errorf("read %s: %w", name, err)
	}
	var foundKind string
	var foundLevel int
	// A newer version may add something after the number, or use another syntax after "flotilla ".
	_, err = fmt.Sscanf(string(text), "flotilla %s %d", &foundKind, &foundLevel)
	switch {
	case err != nil && strings.HasPrefix(string(text), "flotilla "):
		return 0, &FormatError{Dir: dir, Part: fmt.Sprintf("its format is %.40q", strings.TrimSpace(string(text))), Release: releaseIn(string(text))}
	case err != nil || foundKind != kind || foundLevel < protocol.Lowest:
		return 0, fmt.Errorf("%s: %w: its FORMAT file contains %.40q, want %q", dir, ErrForeign, text, formatText(kind, protocol.Lowest))
	case foundLevel > protocol.Highest:
		return 0, &FormatError{Dir: dir, FoundVersion: foundLevel, HighestVersion: protocol.Highest, Release: releaseIn(string(text))}
	}
	return uint32(foundLevel), nil
}

// formatText returns the content of a FORMAT file. Release 0.1.0 writes no release, and
// rejects a directory as foreign if anything but a newline follows the number.
func formatText(kind string, level uint32) string {
	if level == protocol.Level1 {
		return fmt.Sprintf("flotilla %s 1\n", kind)
	}
	return fmt.Sprintf("flotilla %s %d\n(%s)\n", kind, level, protocol.Release(level))
}

func writeFormat(fs vfs.FS, dir, kind string, level uint32) error {
	return WriteFile(fs, fs.PathJoin(dir, formatFile), []byte(formatText(kind, level)))
}

// RestoreFormat replaces the damaged FORMAT file of a store that is not open. The caller must know from another source
// what kind of store it is, and what level it is prepared for.
func RestoreFormat(fs vfs.FS, dir, kind string, level uint32) error {
	return writeFormat(fs, dir, kind, level)
}

// releaseIn returns the release in the parentheses of a FORMAT file, or "" if there is none that can
// be shown to a user.
func releaseIn(text string) string {
	_, after, _ := strings.Cut(text, "(")
	release, _, hasClosingBracket := strings.Cut(after, ")")
	if !hasClosingBracket || len(release) > releaseBytesMax || strings.Trim(release, releaseChars) != "" {
		return ""
	}
	return release
}

const (
	releaseBytesMax = 32
	releaseChars    = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.+-"
)

func readSmall(fs vfs.FS, name string) ([]byte, error) {
	f, err := fs.Open(name)
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(io.LimitReader(f, formatBytesMax))
	return text, errors.Join(err, f.Close())
}

// IsOSRefusal reports whether the operating system refused an operation: no space, no
// permission, too many open files, or a device that does not answer. Such an error says
// nothing about the data.
func IsOSRefusal(err error) bool {
	for _, refusal := range []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EACCES, syscall.EPERM, syscall.EROFS,
		syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.EIO} {
		if errors.Is(err, refusal) {
			return true
		}
	}
	return false
}
