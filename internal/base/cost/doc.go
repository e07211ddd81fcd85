// Package cost says how much processor time the requests of clients take.
//
// A cost has two parts:
//
//   - The fixed part follows from the number of operations and their bytes. Every release reports these.
//   - The timed part is measured, for programs and scans. Releases up to 0.6.0 report none.
//
// Messages carry only the timed part, and their receivers add the fixed one. So an older node does not look idle.
package cost
