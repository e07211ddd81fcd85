package runcmd

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
)

// configBytesMax limits the size of a configuration file. A larger file was probably named by mistake.
const configBytesMax = 1 << 20

// commandLineOnlyFlags are flags that make no sense in a configuration file.
var commandLineOnlyFlags = []string{"config", "help", "server", "login", "login-password-file"}

// setting is a line NAME = VALUE of a configuration file.
type setting struct {
	line        int
	name, value string
}

// applyConfig sets the flags that a configuration file names. Flags of the command line win.
func applyConfig(flags *pflag.FlagSet, file string) error {
	return applyConfigSkipping(flags, file, false /* skipUnknown */)
}

// applyConfigSkipping is like applyConfig. If skipUnknown is true, it skips unknown names and values that their flags
// reject.
func applyConfigSkipping(flags *pflag.FlagSet, file string, skipUnknown bool) error {
	settings, err := readConfig(file)
	if err != nil {
		return err
	}
	lineOfSetting := make(map[string]int, len(settings))
	for _, s := range settings {
		f := flags.Lookup(s.name)
		if f == nil && skipUnknown {
			continue
		}
		if f == nil || slices.Contains(commandLineOnlyFlags, s.name) {
			return lineErrorf(file, s.line, "%s", unknownSetting(flags, s.name))
		}
		if lineOfSetting[s.name] != 0 {
			return lineErrorf(file, s.line, "%s is already set in line %d", s.name, lineOfSetting[s.name])
		}
		lineOfSetting[s.name] = s.line
		if s.value == "" && strings.Contains(s.name, "password") { // An empty value would silently disable the password.
			return lineErrorf(file, s.line, "%s has no value: give one, or remove the line", s.name)
		}
		if s.value == "" || f.Changed {
			continue
		}
		if err := flags.Set(s.name, s.value); err != nil && !skipUnknown {
			return lineErrorf(file, s.line, "%s = %s: want %s", s.name, s.value, cli.WantedValue(f.Value.Type()))
		}
	}
	return nil
}

func unknownSetting(flags *pflag.FlagSet, name string) string {
	normalized := strings.ReplaceAll(strings.ToLower(strings.TrimLeft(name, "-")), "_", "-")
	if flags.Lookup(normalized) != nil && !slices.Contains(commandLineOnlyFlags, normalized) {
		return fmt.Sprintf("there is no setting %q: write %s", name, normalized)
	}
	return fmt.Sprintf("there is no setting %q: the settings are the flags of flotilla start, without the dashes", name)
}

func readConfig(file string) ([]setting, error) {
	info, err := os.Stat(file)
	if err != nil {
		return nil, fmt.Errorf("--config: %w", err)
	}
	if info.Size() > configBytesMax {
		return nil, fmt.Errorf("--config %s has %d bytes: it is not a configuration file", file, info.Size())
	}
	content, err := textfile.Read(file)
	if err != nil {
		return nil, fmt.Errorf("--config: %w", err)
	}
	decoded, err := textfile.Decode(content)
	if err != nil {
		return nil, cli.Usagef("--config %s is %w", file, err)
	}
	var settings []setting
	line := 0
	for text := range strings.Lines(decoded) {
		line++
		s, err := parseSetting(text)
		if err != nil {
			return nil, lineErrorf(file, line, "%w", err)
		}
		if s.name != "" {
			s.line = line
			settings = append(settings, s)
		}
	}
	return settings, nil
}

// parseSetting reads a line. The result has no name if the line has no setting.
func parseSetting(text string) (setting, error) {
	text = strings.TrimSpace(text)
	if text == "" || text[0] == '#' {
		return setting{}, nil
	}
	name, value, found := strings.Cut(text, "=")
	name = strings.TrimSpace(name)
	if !found || name == "" {
		return setting{}, fmt.Errorf("%q: want NAME = VALUE", text)
	}
	value, err := parseValue(strings.TrimSpace(value))
	if err != nil {
		return setting{}, fmt.Errorf("%s: %w", name, err)
	}
	return setting{name: name, value: value}, nil
}

// parseValue strips quotes and a trailing comment, which begins with # after a blank. There are no escape sequences
// inside quotes.
func parseValue(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	if strings.ContainsAny(text[:1], `"'`) {
		value, rest, hasClosingQuote := strings.Cut(text[1:], text[:1])
		if !hasClosingQuote {
			return "", fmt.Errorf("the closing %s is missing", text[:1])
		}
		rest = strings.TrimSpace(rest)
		if rest != "" && rest[0] != '#' {
			return "", fmt.Errorf("unexpected %q after the closing quote", rest)
		}
		return value, nil
	}
	if first, _ := utf8.DecodeRuneInString(text); strings.ContainsRune("“”„‘’‚", first) {
		return "", fmt.Errorf("%s: use straight quotes", text)
	}
	if text[0] == '#' {
		return "", fmt.Errorf("%s: a value that begins with # needs quotes", text)
	}
	for i, r := range text {
		if r == '#' && strings.ContainsAny(text[i-1:i], " \t") {
			return strings.TrimSpace(text[:i]), nil
		}
	}
	return text, nil
}

// lineError is a usage error in a line of a configuration file.
type lineError struct {
	error
	line int
}

func (e *lineError) Unwrap() error { return e.error }

func lineErrorf(file string, line int, format string, args ...any) error {
	return &lineError{cli.Usagef("%s:%d: %w", file, line, fmt.Errorf(format, args...)), line}
}
