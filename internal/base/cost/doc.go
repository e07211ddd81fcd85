// Package cost says how much processor time the requests of clients take.
//
// A cost has two parts:
//
//   - The fixed part follows from the number of operations and their bytes.
//   - The timed part is measured, for programs and scans.
//
// Messages carry only the timed part, and their receivers add the fixed one.
package cost
