package bytesize

import "testing"

func TestParse(t *testing.T) {
	for text, want := range map[string]int64{"0": 0, "64MiB": 64 << 20, "64mib": 64 << 20, " 1.5 GiB ": 3 << 29, "10M": 10 << 20, "5MB": 5_000_000, "7": 7, "7B": 7,
		"": -1, "MiB": -1, "-1": -1, "1e30": -1, "ten": -1, "64 MiB/s": -1, "NaN": -1} {
		got, err := Parse(text)
		wronglyAccepted := want < 0 && err == nil
		wronglyParsed := want >= 0 && (err != nil || got != want)
		if wronglyAccepted || wronglyParsed {
			t.Errorf("Parse(%q) = %d, %v; want %d (-1 means an error)", text, got, err, want)
		}
	}
}

func TestExactTextIsReadBack(t *testing.T) {
	for bytes, want := range map[uint64]string{0: "0B", 5_000_000: "5000000B", 3 << 10: "3KiB", 64 << 20: "64MiB", 1 << 40: "1024GiB"} {
		if parsed, err := Parse(ExactText(bytes)); ExactText(bytes) != want || uint64(parsed) != bytes || err != nil {
			t.Errorf("%d is written as %s, and read as %d: %v", bytes, ExactText(bytes), parsed, err)
		}
	}
}
