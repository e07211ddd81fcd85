package script

import "strings"

// header is the parsed shebang line of a script, such as "#!lua flags=no-writes,allow-stale".
type header struct {
	// hasShebang is true if the script has a shebang. It is then assumed to write unless it has the flag no-writes.
	hasShebang bool
	noWrites   bool
}

// cutHeader splits source into its header and its code, preserving line numbers.
func cutHeader(source string) (h header, code, fault string) {
	if !strings.HasPrefix(source, "#!") {
		return h, source, ""
	}
	line, _, hasNewline := strings.Cut(source, "\n")
	if !hasNewline {
		return h, "", "Invalid script shebang"
	}
	h.hasShebang = true
	words := strings.Fields(line)
	if words[0] != "#!lua" {
		return h, "", "Unexpected engine in script shebang: " + words[0]
	}
	for _, word := range words[1:] {
		flags, ok := strings.CutPrefix(word, "flags=")
		if !ok {
			return h, "", "Unknown lua shebang option: " + word
		}
		if fault := h.add(flags); fault != "" {
			return h, "", fault
		}
	}
	return h, source[len(line):], ""
}

func (h *header) add(flags string) (fault string) {
	if flags == "" {
		return ""
	}
	for _, flag := range strings.Split(flags, ",") {
		switch flag {
		case "no-writes":
			h.noWrites = true
		case "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys":
			// These flags are accepted, but have no effect in Flotilla.
		default:
			return "Unexpected flag in script shebang: " + flag
		}
	}
	return ""
}
