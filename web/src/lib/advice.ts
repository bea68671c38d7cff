// The controller words its advice for the command line. This words it for a browser, which has no flags.

const FLAG = /(^|[\s'(])(--[a-z]|-f')/;
const COMMAND = /'berth /;

/** By error code: what replaces a hint that names a command or a flag. */
const REMEDIES: Record<string, string> = {
  "BE-1005": "choose one from the page Images, or import it there",
  "BE-2008": "start the VM first",
  "BE-2015": "stop the VM, change it and start it again; its disk is kept",
  "BE-2030": "detach it from its VM first; a running VM keeps it until its guest releases it",
  "BE-2031": "the page of the volume shows its host and the VM that uses it",
  "BE-2033": "wait for the job, or cancel it on the page Jobs",
  "BE-2044": "the pages Networks and Addresses show what is in use",
  "BE-2050": "choose another project, or create it on the page Projects",
  "BE-2052": "delete what is not needed, or have the quota raised; the page of the project shows the usage",
  "BE-2055": "create your own account first, as cluster-admin",
  "BE-2056": "grant cluster-admin to another account first",
  "BE-2057": "revoke it from all accounts first",
  "BE-2060": "wait for the migration, or abort it on the page Migrations",
  "BE-2061": "the VM's tab Placement shows whether and where it can move",
  "BE-4006": "ask for a new token",
  "BE-4010": "log in again, or ask an administrator for an account",
  "BE-5001": "a majority of controllers must run and reach each other; see the page Controllers",
  "BE-5062": "update every controller, then raise the cluster version on the page Controllers",
};

/** For texts without a code, and for codes that have several remedies. The general rules come last. */
const PHRASES: readonly (readonly [RegExp, string])[] = [
  [/ \(BE-\d+ in release [\d.]+\)/g, ""],
  [/is (of|older than) release \d+\.\d+/g, "is too old"],
  [/(newer than release \d+\.\d+|has release \d+\.\d+ or newer)/g, "up to date"],
  [/attach it as it is with --keep-volumes(.*)with --name/, "keep the existing volume$1under another name"],
  [/add --provider.*/, "make it a provider network"],
  [/(add|import it with) --private or spec\.private/, "import it for that project only"],
  [/: --disk-size, or diskSize in a manifest/, ""],
  [/, by --class for a new disk or by 'berth volume move'/, ""],
  [/choose 'berth vm update --run-strategy always'/, "choose the run strategy Always"],
  [/, with --without-memory/, ""],
  [/--smt whole-cores keeps/, "whole cores keep"],
  [/run 'berth pool update (\S+ )?--take-over'( for it)?/, "take the pool over"],
  [/with 'berth migration settings --migrate-external-after \w+', drains do that/, "drains can be set to do that"],
  [/with 'berth ha settings --(mode|reserve)[^']*'/, "on the page Failover"],
  [/with 'berth ha (enable|resume)'/, "on the page Failover"],
  [/'berth ha status'/, "the page Failover"],
  [/protect it with 'berth vm update --protection on'/, "switch it on in the VM's settings"],
  [/run 'berth host update \S+ --label ([^' ]+)'/, "give the host the label $1"],
  [/'berth (kube|pool|host) show [^']*' (says|shows)/, "its page $2"],
  [/ \(--key-secret\)/, ""],
  [/'berth auth whoami[^']*'/, "the page My account"],
  [/( with|:) 'berth [^']* -[^']*'( or '--[^']*')?/g, ""],
  [/ with --(name|network|cd|right|control-plane-file)\b( \S+=OTHER)?/g, ""],
];

function clausesOf(text: string): string[] {
  return PHRASES.reduce((worded, [phrase, other]) => worded.replace(phrase, other), text).split("; ");
}

/** A message without its advice about flags. Those of other programs stay, because they are a part of what failed. */
export function withoutFlags(message: string): string {
  const isAdvice = (clause: string) => COMMAND.test(clause) && FLAG.test(clause);
  return clausesOf(message)
    .filter((clause, at) => at === 0 || !isAdvice(clause))
    .join("; ");
}

/** What to do about an error; undefined if its hint is only about flags. */
export function remedy(code: string | undefined, hint: string): string | undefined {
  const own = (FLAG.test(hint) || COMMAND.test(hint)) && REMEDIES[code ?? ""];
  return (
    own ||
    clausesOf(hint)
      .filter((clause) => !FLAG.test(clause))
      .join("; ") ||
    undefined
  );
}
