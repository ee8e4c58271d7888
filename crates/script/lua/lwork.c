/*
** What Lua does that its instructions do not tell, counted in instructions.
** See README.md.
*/

#define lwork_c
#define LUA_CORE

#include "lua.h"

#include "ldo.h"
#include "lopcodes.h"
#include "lstate.h"


#define NEVER	(~0ULL)

__thread luai_Work luai_work = {0, NEVER, NULL, 0, 0, NEVER, 0, NEVER, 0, 0, 0, 0, 0};

/* The counts of the thread while the compiler has its own. */
static __thread luai_Work suspended;

/* Called once, when a run has done `long_work`. It changes no count. */
static __thread void (*on_long) (void) = NULL;
static __thread unsigned long long long_work;


void luai_onlong (void (*callback) (void), unsigned long long work) {
  on_long = callback;
  long_work = work;
  luai_stopat(luai_work.stop);
}


void luai_reportlong (void) {
  void (*callback) (void) = on_long;
  luai_onlong(NULL, NEVER);
  if (callback != NULL)
    callback();
}


void luai_stop (void) {
  luai_reportlong();
  if (luai_work.running != NULL && luai_work.done >= luai_work.stop)
    luai_work.running->hookcount = 1;
}


void luai_checkwork (void) {
  lua_State *L = luai_work.running;
  if (L != NULL && luai_work.done >= luai_work.stop)
    luaD_callhook(L, LUA_HOOKCOUNT, -1);
}


/* Counts from 0. */
void luai_beginwork (void) {
  luai_work.done = 0;
  luai_work.starved = 0;
}


void luai_hashwhole (int is_on) {
  luai_work.whole_strings = is_on;
}


int luai_isstarved (void) {
  return luai_work.starved;
}


void luai_setprices (int full, int bounded, int long_runs) {
  luai_work.long_runs = long_runs;
  luai_work.bounded = bounded;
  luai_work.full_prices = full;
}


void luai_endwork (void) {
  luai_stopat(NEVER);
  luai_work.running = NULL;
}


void luai_stopat (unsigned long long stop) {
  luai_work.stop = stop;
  luai_work.check = on_long != NULL && long_work < stop ? long_work : stop;
}


/* The coroutine of which the hook is called, or NULL. */
void luai_runin (lua_State *L) {
  luai_work.running = L;
}


void luai_addwork (unsigned long long n) {
  if (n >= NEVER - luai_work.done) n = NEVER - 1 - luai_work.done;
  luai_did(n);
}


unsigned long long luai_workdone (void) {
  return luai_work.done;
}


int luai_workover (void) {
  return luai_work.done >= luai_work.stop;
}


/* A state begins anew. */
void luai_forgetcrowd (void) {
  luai_work.crowd = 0;
}


int luai_isrunning (void) {
  return luai_work.running != NULL;
}


/* Whether the running C function's caller takes a result. After `return f()`, that is up to its own caller. */
int luai_isresultused (lua_State *L) {
  CallInfo *ci = L->ci;
  while (ci->nresults == LUA_MULTRET && ci - 1 > L->base_ci && isLua(ci - 1) &&
         GET_OPCODE((ci - 1)->savedpc[-1]) == OP_TAILCALL)
    ci--;
  return ci->nresults != 0;
}


void luai_setserial (unsigned int serial) {
  luai_work.serial = serial;
}


/* Replicas compile a script at different times, so compiling starts from nothing and leaves nothing. */
void luai_begincompile (unsigned long long stop) {
  luai_Work fresh = {0, NEVER, NULL, 0, 0, stop, 0, NEVER, 0, 0, 0, 0, 0};
  suspended = luai_work;
  luai_work = fresh;
}


unsigned long long luai_endcompile (void) {
  unsigned long long done = luai_work.done;
  luai_work = suspended;
  return done;
}
