/*
** What Lua does that its instructions do not tell, counted in instructions.
** See README.md.
*/

#ifndef lwork_h
#define lwork_h

typedef struct luai_Work {
  unsigned long long done;  /* since the run has begun */
  unsigned long long stop;  /* where the hook is to end it */
  lua_State *running;       /* the coroutine that runs, NULL outside runs */
  int crowd;                /* before format 7: strings in the fullest list of the string table, if that is long */
  unsigned int serial;      /* of the next table, function, coroutine or userdata: their hash as keys */
  unsigned long long compile_stop;  /* where the compiler gives up */
  int full_prices;          /* entries before format 5 pay less for numbers as texts and for comparing texts */
  unsigned long long check;  /* `stop`, or less while the host waits to hear of a long run */
  int bounded;              /* entries before format 6 run some long loops to their end */
  unsigned long long scopes;  /* the compiler's work on the names of enclosing scopes */
  int long_runs;            /* entries before format 7 pay less for the slowest functions */
  int whole_strings;        /* a state that is created now hashes all bytes of a string */
  int starved;              /* an allocation has failed since the run has begun */
} luai_Work;

/*
** A script runs on one thread from its first instruction to the last. With this model the count is
** reached by one instruction, and not as by a call.
*/
extern __thread luai_Work luai_work __attribute__((tls_model("initial-exec")));

/* A list in a hash table that is longer was made so: look-ups count its length. */
#define LUAI_CROWD	16

/* Counts. Past the end the hook is called before the next instruction. */
#define luai_did(n) \
  ((void)(__builtin_expect((luai_work.done += (unsigned long long)(n)) >= luai_work.check, 0) && \
          (luai_stop(), 0)))

/* These two limits apply to entries of every format, so they are far beyond any useful script. */
#define LUAI_MATCHDEPTH	1000
#define LUAI_SCOPES	500000000

/* Counts only if `bounded`. */
#define luai_didbounded(n)	((void)(luai_work.bounded && (luai_did(n), 0)))

/* Counts only if `long_runs`. */
#define luai_didlong(n)	((void)(luai_work.long_runs && (luai_did(n), 0)))

/* Counts a step of a long loop, and calls the hook now if the run is past its end. Only if `bounded`. */
#define luai_step(n) \
  ((void)(luai_work.bounded && \
          __builtin_expect((luai_work.done += (unsigned long long)(n)) >= luai_work.check, 0) && \
          (luai_stop(), luai_checkwork(), 0)))

/* Counts work of the compiler. */
#define luai_didcompile(n) \
  (luai_work.running == NULL ? (void)(luai_work.done += (unsigned long long)(n)) : luai_didbounded(n))

/* Counts comparisons of names. Outside runs they have their own limit: all formats share the compiled scripts. */
#define luai_didscope(n) \
  (luai_work.compile_stop != ~0ULL ? (void)(luai_work.scopes += (n)) : luai_didbounded((n) >> 3))

/* Counts a look-up in a table. Hardly any is crowded, and there are many. */
#define luai_lookedup(t) \
  ((void)(__builtin_expect((t)->crowd != 0, 0) && (luai_did((t)->crowd), 0)))

void luai_stop (void) __attribute__((cold));

/* Calls the hook now if the run is past its end. For long loops in functions that may raise errors. */
void luai_checkwork (void);

/* For the host. */
void luai_beginwork (void);
void luai_setprices (int full, int bounded, int long_runs);
void luai_hashwhole (int is_on);
int luai_isstarved (void);
void luai_endwork (void);
void luai_stopat (unsigned long long stop);
void luai_onlong (void (*callback) (void), unsigned long long work);
void luai_reportlong (void);
void luai_runin (lua_State *L);
void luai_addwork (unsigned long long n);
unsigned long long luai_workdone (void);
int luai_workover (void);
void luai_forgetcrowd (void);
int luai_isrunning (void);
int luai_isresultused (lua_State *L);
void luai_setserial (unsigned int serial);
void luai_begincompile (unsigned long long stop);
unsigned long long luai_endcompile (void);

#endif
