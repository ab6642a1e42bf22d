// A Valgrind tool that counts the instructions of all threads in one variable, which meter.py reads
// from the memory of the running process. Virtual machines often have no hardware counters, and
// Callgrind spends most of its time on a profile that this test does not need.

#include "pub_tool_basics.h"
#include "pub_tool_tooliface.h"

// Valgrind runs one thread at a time, so additions need not be atomic.
ULong executed_instructions;

static void emit_addition(IRSB *block, ULong count) {
    IRExpr *address = mkIRExpr_HWord((HWord)&executed_instructions);
    IRTemp old = newIRTemp(block->tyenv, Ity_I64);
    IRTemp new = newIRTemp(block->tyenv, Ity_I64);
    IRExpr *sum = IRExpr_Binop(Iop_Add64, IRExpr_RdTmp(old), IRExpr_Const(IRConst_U64(count)));
    addStmtToIRSB(block, IRStmt_WrTmp(old, IRExpr_Load(Iend_LE, Ity_I64, address)));
    addStmtToIRSB(block, IRStmt_WrTmp(new, sum));
    addStmtToIRSB(block, IRStmt_Store(Iend_LE, address, IRExpr_RdTmp(new)));
}

// Charges a whole block at its entry. That overcounts if the block is left early, but by the same
// amount at each size of the input.
static IRSB *instrument(VgCallbackClosure *closure, IRSB *original, const VexGuestLayout *layout,
                        const VexGuestExtents *extents, const VexArchInfo *host, IRType guest_word,
                        IRType host_word) {
    IRSB *block = deepCopyIRSBExceptStmts(original);
    ULong count = 0;
    for (Int i = 0; i < original->stmts_used; i++) count += original->stmts[i]->tag == Ist_IMark;
    emit_addition(block, count);
    for (Int i = 0; i < original->stmts_used; i++) addStmtToIRSB(block, original->stmts[i]);
    return block;
}

static void start(void) {}

static void finish(Int exit_code) {}

static void describe(void) {
    VG_(details_name)("instructions");
    VG_(details_description)("an instruction counter");
    VG_(details_copyright_author)("");
    VG_(details_bug_reports_to)("the Aryavarth project");
    VG_(basic_tool_funcs)(start, instrument, finish);
}

VG_DETERMINE_INTERFACE_VERSION(describe)
