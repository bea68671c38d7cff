import { Check, Copy, LoaderCircle, type LucideIcon } from "lucide-react";
import { type ComponentProps, type ReactNode, useEffect, useState } from "react";
import { Link } from "wouter";

import "./Button.css";
import { toast } from "./toast";

interface Look {
  variant?: "primary" | "danger" | "ghost" | undefined;
  icon?: LucideIcon | undefined;
  small?: boolean | undefined;
}

export type ButtonProps = Look & ComponentProps<"button"> & { busy?: boolean | undefined };

export function Button({ variant, icon: Icon, small, busy, children, onClick, ...rest }: ButtonProps) {
  return (
    <button
      type="button"
      {...rest}
      className="button"
      data-variant={variant}
      data-small={small || undefined}
      // A disabled button would lose the focus while it works.
      aria-disabled={busy || undefined}
      onClick={busy ? (event) => event.preventDefault() : onClick}
    >
      {busy ? <LoaderCircle className="spin" /> : Icon && <Icon />}
      {children}
    </button>
  );
}

export function LinkButton({
  href,
  variant,
  icon: Icon,
  small,
  children,
}: Look & { href: string; children: ReactNode }) {
  return (
    <Link href={href} className="button" data-variant={variant} data-small={small || undefined}>
      {Icon && <Icon />}
      {children}
    </Link>
  );
}

export function IconButton({ label, ...rest }: ButtonProps & { icon: LucideIcon; label: string }) {
  return <Button variant="ghost" aria-label={label} title={label} data-square {...rest} />;
}

export function CopyButton({ text, label = "Copy" }: { text: string; label?: string | undefined }) {
  const [copied, setCopied] = useState(false);
  useEffect(() => {
    if (!copied) return undefined;
    const timer = setTimeout(() => setCopied(false), 1500);
    return () => clearTimeout(timer);
  }, [copied]);
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => setCopied(true),
      () => toast.error("The browser refused access to the clipboard. Select the text and copy it."),
    );
  return (
    <IconButton small icon={copied ? Check : Copy} label={copied ? "Copied" : label} onClick={() => void copy()} />
  );
}
